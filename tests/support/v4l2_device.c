// A Video4Linux camera at /dev/video77 for a process that loads this file with LD_PRELOAD.
//
// It sends 30 YUYV pictures a second through mapped buffers, as the kernel's drivers do. All luma
// values of a picture are 16 plus ten times its number since the device was opened.
//
// V4L2_PLAN says what happens each time that it is opened, and its last item repeats:
// "u30,s0" is unplugged after 30 pictures, and then stays silent after none.

#define _GNU_SOURCE
#include <dlfcn.h>
#include <errno.h>
#include <linux/videodev2.h>
#include <stdarg.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <time.h>
#include <unistd.h>

enum { WIDTH = 160, HEIGHT = 96, BYTES = 32768, BUFFERS = 32, RATE = 30 };
#define FAIL(code) return errno = code, -1

static int device = -1, openings, sent, most, queued[BUFFERS];
static char end;
static double began_s;

static double now_s(void) {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec + now.tv_nsec / 1e9;
}

static int open_device(void) {
  if (device >= 0) FAIL(EBUSY);
  const char *plan = getenv("V4L2_PLAN");
  for (int n = 0; n < openings && strchr(plan, ','); n++) plan = strchr(plan, ',') + 1;
  openings++, sent = 0, end = plan[0], most = atoi(plan + 1);
  memset(queued, 0, sizeof queued);
  device = memfd_create("v4l2", 0);
  return ftruncate(device, BYTES * BUFFERS) ? -1 : device;
}

static int dequeue(struct v4l2_buffer *buffer) {
  if (sent >= most) FAIL(end == 'u' ? ENODEV : EAGAIN);
  double due_s = began_s + (sent + 1.0) / RATE;
  int index = 0;
  while (index < BUFFERS && !queued[index]) index++;
  if (now_s() < due_s || index == BUFFERS) FAIL(EAGAIN);
  unsigned char picture[2 * WIDTH * HEIGHT];
  for (size_t at = 0; at < sizeof picture; at++) picture[at] = at % 2 ? 128 : 16 + sent % 20 * 10;
  if (pwrite(device, picture, sizeof picture, index * BYTES) < 0) return -1;
  queued[index] = 0, sent++;
  buffer->index = index, buffer->bytesused = sizeof picture, buffer->flags = 0;
  buffer->timestamp.tv_sec = due_s, buffer->timestamp.tv_usec = (due_s - (long)due_s) * 1e6;
  return 0;
}

static int control(unsigned request, void *argument) {
  struct v4l2_buffer *buffer = argument;
  switch (request) {
    case VIDIOC_QUERYCAP:
      ((struct v4l2_capability *)argument)->capabilities =
          V4L2_CAP_VIDEO_CAPTURE | V4L2_CAP_STREAMING;
      return 0;
    case VIDIOC_G_INPUT:
      return *(int *)argument = 0;
    case VIDIOC_G_FMT:
    case VIDIOC_S_FMT:
      ((struct v4l2_format *)argument)->fmt.pix = (struct v4l2_pix_format){
          WIDTH, HEIGHT, V4L2_PIX_FMT_YUYV, V4L2_FIELD_NONE, 2 * WIDTH, 2 * WIDTH * HEIGHT};
      return 0;
    case VIDIOC_G_PARM:
    case VIDIOC_S_PARM:
      ((struct v4l2_streamparm *)argument)->parm.capture =
          (struct v4l2_captureparm){V4L2_CAP_TIMEPERFRAME, 0, {1, RATE}};
      return 0;
    case VIDIOC_REQBUFS:
      ((struct v4l2_requestbuffers *)argument)->count = BUFFERS;
      return 0;
    case VIDIOC_QUERYBUF:
      buffer->length = BYTES, buffer->m.offset = buffer->index * BYTES;
      return 0;
    case VIDIOC_QBUF:
      queued[buffer->index] = 1;
      return 0;
    case VIDIOC_DQBUF:
      return dequeue(buffer);
    case VIDIOC_STREAMON:
      began_s = now_s();
      return 0;
    case VIDIOC_STREAMOFF:
    case VIDIOC_S_INPUT:
    case VIDIOC_ENUMINPUT:
      return 0;
  }
  FAIL(ENOTTY);
}

#define OPEN(name)                                                                        \
  int name(const char *path, int flags, ...) {                                            \
    va_list rest;                                                                         \
    va_start(rest, flags);                                                                \
    int mode = va_arg(rest, int);                                                         \
    va_end(rest);                                                                         \
    if (!strcmp(path, "/dev/video77")) return open_device();                              \
    return ((int (*)(const char *, int, ...))dlsym(RTLD_NEXT, #name))(path, flags, mode); \
  }
OPEN(open)
OPEN(open64)

int close(int file) {
  if (file == device) device = -1;
  return ((int (*)(int))dlsym(RTLD_NEXT, "close"))(file);
}

int ioctl(int file, unsigned long request, ...) {
  va_list rest;
  va_start(rest, request);
  void *argument = va_arg(rest, void *);
  va_end(rest);
  if (file == device) return control(request, argument);
  return ((int (*)(int, unsigned long, ...))dlsym(RTLD_NEXT, "ioctl"))(file, request, argument);
}
