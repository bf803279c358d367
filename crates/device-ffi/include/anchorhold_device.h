/* Hosts and resolves anchors on a device. docs/reference/device.md describes the calls.
 *
 * A message, in either direction, is the length of a JSON header as four little-endian bytes, the header,
 * and then raw bytes, if the call has any. The library owns both buffers of a handle.
 *
 * Different handles may be used from different threads at once. For one handle, only one thread at a time may
 * be between ah_input and the end of its reading of ah_output. */
#ifndef ANCHORHOLD_DEVICE_H
#define ANCHORHOLD_DEVICE_H

#include <stdint.h>

#ifdef __cplusplus
extern "C" {
#endif

#define AH_ABI_VERSION 1

/* AH_ABI_VERSION of the library. Calls and fields may be added without a new version. */
uint32_t ah_abi_version(void);

/* A new, empty device. Never 0. */
uint32_t ah_new(void);

/* Frees a device and its buffers. An unknown handle is ignored. */
void ah_free(uint32_t handle);

/* A buffer for the next request, valid until ah_call. NULL for an unknown handle, or above 32 MiB. */
uint8_t *ah_input(uint32_t handle, uint32_t length);

/* Runs the request, and returns the length of the reply. 0 for an unknown handle. */
uint32_t ah_call(uint32_t handle);

/* The reply, valid until the next ah_call or ah_free. NULL for an unknown handle. */
const uint8_t *ah_output(uint32_t handle);

#ifdef __cplusplus
}
#endif

#endif
