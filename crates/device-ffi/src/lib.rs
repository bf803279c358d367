//! The C ABI of the crate `device`, which `include/anchorhold_device.h` declares.
//!
//! A handle is a number, and the library owns both buffers, so no argument is a pointer that could dangle.
//! Invariant: no input ends the host program. A panic becomes an error, and empties the device; in
//! WebAssembly it traps, and the SDK starts the module again.
//!
//! Not here: what the calls do (`calls`).

#![expect(unsafe_code, reason = "the names of exported functions")]

mod calls;

use std::collections::BTreeMap;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use anchorhold_proto::{Failure, Reason};

use self::calls::{Device, failed};

const ABI_VERSION: u32 = 1;
/// The largest request of the API fits as JSON.
const INPUT_BYTES_MAX: u32 = 32 << 20;

#[derive(Default)]
struct Instance {
    device: Device,
    input: Vec<u8>,
    output: Vec<u8>,
}

static INSTANCES: Mutex<BTreeMap<u32, Arc<Mutex<Instance>>>> = Mutex::new(BTreeMap::new());
static LAST_HANDLE: AtomicU32 = AtomicU32::new(0);

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

fn with<T>(handle: u32, work: impl FnOnce(&mut Instance) -> T) -> Option<T> {
    let instance = Arc::clone(lock(&INSTANCES).get(&handle)?);
    Some(work(&mut lock(&instance)))
}

/// The reply to a request, as [`ah_call`] gives it.
fn answer(device: &mut Device, request: &[u8]) -> Vec<u8> {
    let reply = catch_unwind(AssertUnwindSafe(|| device.call(request))).unwrap_or_else(|_| {
        *device = Device::default();
        Err(Failure::new(Reason::Internal, "the device library has failed, and is empty now"))
    });
    reply.unwrap_or_else(|failure| failed(&failure))
}

/// The version of this ABI.
#[unsafe(no_mangle)]
pub extern "C" fn ah_abi_version() -> u32 {
    ABI_VERSION
}

/// A new, empty device.
#[unsafe(no_mangle)]
pub extern "C" fn ah_new() -> u32 {
    let handle = LAST_HANDLE.fetch_add(1, Ordering::Relaxed) % u32::MAX + 1;
    lock(&INSTANCES).insert(handle, Arc::default());
    handle
}

/// Frees a device.
#[unsafe(no_mangle)]
pub extern "C" fn ah_free(handle: u32) {
    lock(&INSTANCES).remove(&handle);
}

/// A buffer for the next request.
#[unsafe(no_mangle)]
pub extern "C" fn ah_input(handle: u32, length: u32) -> *mut u8 {
    let allocate = |instance: &mut Instance| {
        instance.input = vec![0; length as usize];
        instance.input.as_mut_ptr()
    };
    let buffer = (length <= INPUT_BYTES_MAX).then(|| with(handle, allocate));
    buffer.flatten().unwrap_or(std::ptr::null_mut())
}

/// Runs the request, and returns the length of the reply.
#[unsafe(no_mangle)]
pub extern "C" fn ah_call(handle: u32) -> u32 {
    let run = |instance: &mut Instance| {
        instance.output = answer(&mut instance.device, &std::mem::take(&mut instance.input));
        u32::try_from(instance.output.len()).unwrap_or(0)
    };
    with(handle, run).unwrap_or(0)
}

/// The reply.
#[unsafe(no_mangle)]
pub extern "C" fn ah_output(handle: u32) -> *const u8 {
    with(handle, |instance| instance.output.as_ptr()).unwrap_or(std::ptr::null())
}

#[cfg(test)]
mod tests;
