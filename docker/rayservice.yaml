# `reel3d serve` on Kubernetes, through KubeRay 1.5.1 or newer: replicas of the server, and a cluster
# that runs what is submitted to them.
#
#   kubectl create secret generic reel3d-server --from-literal=token="$(head -c 32 /dev/urandom | base64)"
#   kubectl apply -f docker/rayservice.yaml
#   kubectl port-forward service/reel3d-serve-svc 8000
#
# Then open http://127.0.0.1:8000/?token=TOKEN (`%2B` for a `+`). The port is not encrypted: put an
# Ingress with TLS in front of it for others. Push the images to a registry of yours and name them
# here, and make the volume fit what your nodes share (ReadWriteMany, with file locks, as NFS 4 and
# CephFS have them): it holds the runs, the uploads and the queue of jobs.
#
# Probes: KubeRay checks every node, and sends requests only to pods that answer `/-/healthz` of Ray
# Serve. Those of the group `cpu` hold no replica and therefore stay "not ready"; the runs use them
# all the same. Ray Serve checks and replaces the replicas.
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
apiVersion: ray.io/v1
kind: RayService
metadata:
  name: reel3d
spec:
  serveConfigV2: |
    proxy_location: EveryNode
    http_options: {host: 0.0.0.0, port: 8000}
    logging_config: {log_level: WARNING, enable_access_log: false}
    applications:
      - name: reel3d
        import_path: pipeline.server.replicas:build
        route_prefix: /
        args: {folder: /runs, parallel: 1, max_upload_mb: 4096}
        deployments:
          - name: reel3d
            num_replicas: 2
            ray_actor_options: {num_cpus: 0, resources: {server: 1}}
  rayClusterConfig:
    rayVersion: "2.61.0"
    authOptions:
      mode: token
    headGroupSpec:
      serviceType: ClusterIP
      rayStartParams:
        dashboard-host: 0.0.0.0
        num-cpus: "0"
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
                - name: REEL3D_TOKEN
                  valueFrom:
                    secretKeyRef: {name: reel3d-server, key: token}
              ports:
                - {name: gcs-server, containerPort: 6379}
                - {name: dashboard, containerPort: 8265}
                - {name: metrics, containerPort: 8080}
                - {name: serve, containerPort: 8000}
              resources:
                requests: {cpu: "2", memory: 8Gi}
                limits: {cpu: "2", memory: 8Gi}
              volumeMounts: &mounts
                - {name: runs, mountPath: /runs}
                - {name: cache, mountPath: /cache}
                - {name: shm, mountPath: /dev/shm}
          volumes: &volumes
            - name: runs
              persistentVolumeClaim: {claimName: reel3d-runs}
            - name: cache
              emptyDir: {sizeLimit: 100Gi}
            - name: shm
              emptyDir: {medium: Memory, sizeLimit: 4Gi}
    workerGroupSpecs:
      # One replica of the server in each.
      - groupName: server
        replicas: 2
        minReplicas: 2
        maxReplicas: 2
        rayStartParams:
          resources: '"{\"server\": 1}"'
        template:
          spec:
            securityContext: *user
            containers:
              - name: ray-worker
                image: reel3d:cpu
                securityContext: *confined
                env: *env
                ports:
                  - {name: serve, containerPort: 8000}
                resources:
                  requests: {cpu: "4", memory: 16Gi}
                  limits: {cpu: "4", memory: 16Gi}
                volumeMounts: *mounts
            volumes: *volumes
      - groupName: cpu
        replicas: 1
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
                ports:
                  - {name: serve, containerPort: 8000}
                resources:
                  requests: {cpu: "8", memory: 24Gi}
                  limits: {cpu: "8", memory: 24Gi}
                volumeMounts: *mounts
            volumes: *volumes
