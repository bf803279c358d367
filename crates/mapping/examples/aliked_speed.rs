//! Measures ALIKED beside SIFT on a rendered frame of 640 x 480 pixels.
//!
//! `cargo run --release -p anchorhold-mapping -F benchmarks --example aliked_speed -- aliked-t16.pth`
//!
//! Times are CPU time of this thread (Linux `/proc/thread-self/schedstat`).

#![expect(clippy::unwrap_used, reason = "a measurement that cannot go on says where")]

use anchorhold_localization::{Features, Gravity};
use anchorhold_mapping::synthetic::{Wall, camera, orbit};
use anchorhold_mapping::{Aliked, GrayImage, root_sift};

const REPEATS: u32 = 10;

fn main() {
    let weights = std::env::args_os().nth(1).expect("name the file aliked-t16.pth");
    let aliked = Aliked::new(&std::fs::read(weights).unwrap()).unwrap();
    let pixels = Wall::new(1).render(&camera(640, 480), &orbit(0.0, 3.0));
    let image = GrayImage::new(640, 480, &pixels).unwrap();
    let rolled = Gravity::new([1.0, 1.0, 0.0]).ok();
    measure("ALIKED", &|| aliked.features(image, None, 2_000).unwrap());
    measure("ALIKED, no descriptors", &|| aliked.features(image, None, 0).unwrap());
    measure("ALIKED, rolled by 45 degrees", &|| aliked.features(image, rolled, 2_000).unwrap());
    measure("SIFT", &|| root_sift(image, 4_000).unwrap());
}

fn measure(name: &str, extract: &dyn Fn() -> Features) {
    let cpu_ms = || {
        let statistics = std::fs::read_to_string("/proc/thread-self/schedstat").unwrap();
        statistics.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e6
    };
    let before_ms = cpu_ms();
    let keypoints = (0..REPEATS).map(|_| extract().len()).max().unwrap();
    println!(
        "{name}: {:.0} ms, {keypoints} keypoints",
        (cpu_ms() - before_ms) / f64::from(REPEATS)
    );
}
