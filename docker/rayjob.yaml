# One run on Kubernetes, through KubeRay 1.5.1 or newer: a cluster is made for it, runs it, and is
# taken down.
#
#   kubectl apply -f docker/rayjob.yaml && kubectl logs -f job/reel3d
#
# Token authentication: with `authOptions` the operator makes a Secret with a random token and hands
# it to every node and to the submitter. The dashboard stays inside the cluster of Kubernetes.
# Before: push the images to a registry of yours and name them here; make the two volumes fit what
# your nodes share (ReadWriteMany). Logins of cameras and sites go into the optional Secret
# `reel3d-credentials`:
#
#   kubectl create secret generic reel3d-credentials \
#     --from-file=netrc=FILE --from-literal=path=/credentials/netrc
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: reel3d-runs
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 200Gi
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: reel3d-sources
spec:
  accessModes: [ReadWriteMany]
  resources:
    requests:
      storage: 200Gi
---
apiVersion: ray.io/v1
kind: RayJob
metadata:
  name: reel3d
spec:
  submissionMode: K8sJobMode
  # By default, a stage uses as many threads as the head has cores; the workers have more.
  entrypoint: >-
    reel3d run /sources/film.mp4 --out /runs/film --resume --runner cluster --address auto
    run.threads=8
  # A job that ran once may have been cut short: the next one goes on where it was.
  backoffLimit: 2
  shutdownAfterJobFinishes: true
  ttlSecondsAfterFinished: 600
  rayClusterSpec:
    rayVersion: "2.61.0"
    authOptions:
      mode: token
    headGroupSpec:
      serviceType: ClusterIP
      rayStartParams:
        dashboard-host: 0.0.0.0
      template:
        spec:
          securityContext: &user
            runAsNonRoot: true
            runAsUser: 1000
            runAsGroup: 1000
            fsGroup: 1000
          containers:
            - name: ray-head
              image: reel3d:cpu
              securityContext: &confined
                allowPrivilegeEscalation: false
                capabilities:
                  drop: [ALL]
              env: &env
                - name: REEL3D_CREDENTIALS
                  valueFrom:
                    secretKeyRef: {name: reel3d-credentials, key: path, optional: true}
              ports:
                - {name: gcs-server, containerPort: 6379}
                - {name: dashboard, containerPort: 8265}
                - {name: metrics, containerPort: 8080}
              resources:
                requests: {cpu: "2", memory: 8Gi}
                limits: {cpu: "2", memory: 8Gi}
              volumeMounts: &mounts
                - {name: runs, mountPath: /runs}
                - {name: sources, mountPath: /sources, readOnly: true}
                - {name: cache, mountPath: /cache}
                - {name: credentials, mountPath: /credentials, readOnly: true}
                - {name: shm, mountPath: /dev/shm}
          volumes: &volumes
            - name: runs
              persistentVolumeClaim: {claimName: reel3d-runs}
            - name: sources
              persistentVolumeClaim: {claimName: reel3d-sources}
            - name: cache
              emptyDir: {sizeLimit: 100Gi}
            - name: credentials
              secret: {secretName: reel3d-credentials, optional: true}
            - name: shm
              emptyDir: {medium: Memory, sizeLimit: 4Gi}
    workerGroupSpecs:
      - groupName: cpu
        replicas: 2
        minReplicas: 0
        maxReplicas: 16
        rayStartParams: {}
        template:
          spec:
            securityContext: *user
            containers:
              - name: ray-worker
                image: reel3d:cpu
                securityContext: *confined
                env: *env
                resources:
                  requests: {cpu: "8", memory: 24Gi}
                  limits: {cpu: "8", memory: 24Gi}
                volumeMounts: *mounts
            volumes: *volumes
      - groupName: gpu
        replicas: 0
        minReplicas: 0
        maxReplicas: 4
        rayStartParams: {}
        template:
          spec:
            securityContext: *user
            containers:
              - name: ray-worker
                image: reel3d:gpu
                securityContext: *confined
                env: *env
                resources:
                  requests: {cpu: "8", memory: 32Gi, nvidia.com/gpu: "1"}
                  limits: {cpu: "8", memory: 32Gi, nvidia.com/gpu: "1"}
                volumeMounts: *mounts
            tolerations:
              - {key: nvidia.com/gpu, operator: Exists, effect: NoSchedule}
            volumes: *volumes
