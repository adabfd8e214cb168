// A stand-in for libnvidia-ml.so.1. Card 0 has two MIG partitions in its three slots, and card 1 is
// whole. Files in the directory $DRIVER control it: `hangs` blocks it, and `unloaded` fails it.

#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

enum { SUCCESS = 0, NOT_SUPPORTED = 3, NOT_FOUND = 6, DRIVER_NOT_LOADED = 9 };

typedef struct {
  const char *uuid, *name;
  unsigned long long gib;
} Device;

typedef struct {
  unsigned version;
  unsigned long long total, reserved, free, used;
} Memory;

static Device cards[] = {{"GPU-a", "NVIDIA H200", 140}, {"GPU-b", "NVIDIA H200", 140}};
static Device partitions[] = {
    {"MIG-x", "NVIDIA H200 MIG 1g.18gb", 16},
    {"MIG-y", "NVIDIA H200 MIG 1g.18gb", 16},
};

static int has(const char *name) {
  char path[4096];
  snprintf(path, sizeof path, "%s/%s", getenv("DRIVER"), name);
  return access(path, F_OK) == 0;
}

static int enter(void) {
  while (has("hangs")) usleep(50000);
  return has("unloaded") ? DRIVER_NOT_LOADED : SUCCESS;
}

int nvmlInit_v2(void) { return enter(); }

int nvmlShutdown(void) { return SUCCESS; }

int nvmlDeviceGetCount_v2(unsigned *count) {
  *count = 2;
  return enter();
}

int nvmlDeviceGetHandleByIndex_v2(unsigned index, Device **device) {
  *device = &cards[index];
  return SUCCESS;
}

int nvmlDeviceGetUUID(Device *device, char *text, unsigned size) {
  snprintf(text, size, "%s", device->uuid);
  return SUCCESS;
}

int nvmlDeviceGetName(Device *device, char *text, unsigned size) {
  snprintf(text, size, "%s", device->name);
  return SUCCESS;
}

int nvmlDeviceGetMinorNumber(Device *device, unsigned *minor) {
  *minor = 100 + (device - cards);
  return SUCCESS;
}

int nvmlDeviceGetMemoryInfo_v2(Device *device, Memory *memory) {
  memory->total = device->gib << 30;
  memory->used = memory->total / 4;
  return SUCCESS;
}

int nvmlDeviceGetUtilizationRates(Device *device, unsigned percent[2]) {
  percent[0] = 75;
  return device == &cards[1] ? SUCCESS : NOT_SUPPORTED;
}

int nvmlDeviceGetMigMode(Device *device, unsigned *current, unsigned *pending) {
  *current = *pending = device == &cards[0];
  return SUCCESS;
}

int nvmlDeviceGetMaxMigDeviceCount(Device *card, unsigned *count) {
  *count = card == &cards[0] ? 3 : 0;
  return SUCCESS;
}

int nvmlDeviceGetMigDeviceHandleByIndex(Device *card, unsigned index, Device **device) {
  if (card != &cards[0] || index == 1) return NOT_FOUND;
  *device = &partitions[index / 2];
  return SUCCESS;
}
