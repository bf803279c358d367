"""What only the C# SDK has: its TLS and HTTP code for Unity's runtime, and its Unity sample."""

import base64
import datetime
import ipaddress
import json
import socketserver
import ssl
import tempfile
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import NamedTuple

import arkit_floor
import harness
import numpy as np
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from harness import DRIVERS, Driver, Refused, demo, rigid
from test_frames import Shot, display_frame, wall_shot

PEM = serialization.Encoding.PEM
LOOPBACK = x509.IPAddress(ipaddress.ip_address("127.0.0.1"))
SERVER_AUTH, CLIENT_AUTH = x509.OID_SERVER_AUTH, x509.OID_CLIENT_AUTH


class Issued(NamedTuple):
    certificate: x509.Certificate
    key: object

    def pem(self):
        return self.certificate.public_bytes(PEM).decode()


def issue(name, issuer, *extensions, key=None, days=(-1, 1)):
    """Self-signed if `issuer` is None. Every extension is critical."""
    key = key or ec.generate_private_key(ec.SECP256R1())
    subject = x509.Name([x509.NameAttribute(x509.OID_COMMON_NAME, name)])
    start, end = (datetime.datetime.now(datetime.UTC) + datetime.timedelta(it) for it in days)
    issuer_name = issuer.certificate.subject if issuer else subject
    serial = x509.random_serial_number()
    builder = x509.CertificateBuilder(issuer_name, subject, key.public_key(), serial, start, end)
    for extension in extensions:
        builder = builder.add_extension(extension, critical=True)
    return Issued(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


def authority(name, issuer=None, *extensions, path_length=None, **options):
    return issue(name, issuer, x509.BasicConstraints(True, path_length), *extensions, **options)


def node(issuer, *extensions, hosts=(LOOPBACK,), usage=SERVER_AUTH, **options):
    usual = x509.SubjectAlternativeName(hosts), x509.ExtendedKeyUsage([usage])
    return issue("node", issuer, *usual, *extensions, **options)


def server_context(*chain):
    key = chain[0].key.private_bytes(
        PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    with tempfile.NamedTemporaryFile("w") as file:
        print(*(it.pem() for it in chain), key.decode(), sep="", file=file, flush=True)
        context.load_cert_chain(file.name)
    return context


class Responder(BaseHTTPRequestHandler):
    """Answers GetAnchor with the connection's number. Watch gets one message, and then silence."""

    protocol_version = "HTTP/1.1"

    def do_POST(self):
        request = self.rfile.read(int(self.headers["content-length"]))
        if b"silent" in request:
            self.rfile.read()
            return
        self.send_response(200)
        if self.path.endswith("/Watch"):
            self.send_header("transfer-encoding", "chunked")
            body = b"7\r\n\0\0\0\0\2{}\r\n"
        else:
            properties = {"connection": str(self.client_address[1])}
            body = json.dumps({"anchor": {"properties": properties}}).encode()
            self.send_header("content-length", len(body))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, *_):
        pass


class Server(socketserver.ThreadingTCPServer):
    """Each connection takes the next TLS context, and the last one repeats."""

    daemon_threads = True

    def __init__(self, *contexts):
        super().__init__(("127.0.0.1", 0), Responder)
        self.contexts, self.connections = contexts, 0
        threading.Thread(target=self.serve_forever, args=[0.01]).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def url(self, host="127.0.0.1"):
        return f"https://{host}:{self.server_address[1]}"

    def endpoints(self, host="127.0.0.1"):
        """Two of them: with one, a client sends a late request again on a new connection."""
        return [f"{self.url(host)}/{path}" for path in "ab"]

    def get_request(self):
        """The client's address holds the connection's number in place of the port."""
        connection, (host, _) = super().get_request()
        self.connections += 1
        return connection, (host, self.connections)

    def finish_request(self, request, client_address):
        context = self.contexts[min(client_address[1], len(self.contexts)) - 1]
        try:
            with context.wrap_socket(request, server_side=True) as secured:
                super().finish_request(secured, client_address)
        except OSError:
            pass  # The client has refused the certificate, or has left.


class Runtime(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.drivers = [Driver(name) for name in DRIVERS if name.startswith("csharp")]
        for driver in cls.drivers:
            cls.addClassCleanup(driver.close)
        cls.ca = authority("CA")
        cls.valid = server_context(node(cls.ca, hosts=[LOOPBACK, x509.DNSName("localhost")]))

    def each(self, case):
        for driver in self.drivers:
            with self.subTest(driver.name), Server(self.valid) as server:
                driver.connect(endpoints=[server.url()], caPem=self.ca.pem())
                case(driver, server)

    def check(self, name, is_accepted, *chain, root=None, host="127.0.0.1"):
        """A client that refuses the chain tries again, and then gets a valid certificate."""
        ca_pem = self.ca.pem() + (root.pem() if root else "")
        for driver in self.drivers:
            with self.subTest(f"{driver.name}: {name}"):
                with Server(server_context(*chain), self.valid) as server:
                    driver.connect(endpoints=server.endpoints(host), caPem=ca_pem)
                    connection = driver("get", id="a")["connection"]
                self.assertEqual(connection == "1", is_accepted)

    def test_valid_certificates_are_accepted(self):
        self.check("P-256", True, node(self.ca))
        named = node(self.ca, hosts=[x509.DNSName("LocalHost")])
        self.check("a DNS name", True, named, host="localhost")
        for name, key in [
            ("P-384", ec.generate_private_key(ec.SECP384R1())),
            ("RSA", rsa.generate_private_key(65537, 2048)),
        ]:
            root = authority(name, key=key)
            self.check(name, True, node(root), root=root)
        middle = authority("middle", self.ca, path_length=0)
        self.check("an intermediate", True, node(middle), middle)

    def test_a_wrong_ca_or_a_forged_signature_is_refused(self):
        other, namesake = authority("other"), authority("CA")
        self.check("another CA", False, node(other), other)
        self.check("self-signed", False, node(None))
        self.check("forged", False, node(namesake))
        self.check("forged, with its CA", False, node(namesake), namesake)
        middle = authority("middle", namesake)
        self.check("a forged intermediate", False, node(middle), middle, self.ca)

    def test_a_certificate_outside_its_lifetime_is_refused(self):
        self.check("expired", False, node(self.ca, days=(-2, -1)))
        self.check("not yet valid", False, node(self.ca, days=(1, 2)))
        root = authority("expired", days=(-2, -1))
        self.check("an expired CA", False, node(root), root=root)

    def test_a_certificate_of_another_host_is_refused(self):
        address = x509.IPAddress(ipaddress.ip_address("127.0.0.2"))
        self.check("another address", False, node(self.ca, hosts=[address]))
        named = node(self.ca, hosts=[LOOPBACK, x509.DNSName("localhost.example")])
        self.check("another name", False, named, host="localhost")

    def test_a_certificate_that_is_used_beyond_its_rights_is_refused(self):
        self.check("a client's", False, node(self.ca, usage=CLIENT_AUTH))
        unknown = x509.UnrecognizedExtension(x509.ObjectIdentifier("2.999.1"), b"\5\0")
        self.check("an unknown critical extension", False, node(self.ca, unknown))
        signs_only = x509.KeyUsage(True, *[False] * 8)
        elsewhere = x509.NameConstraints(
            None, [x509.IPAddress(ipaddress.ip_network("127.0.0.0/8"))]
        )
        root = authority("without intermediates", path_length=0)
        for name, issuer in {
            "issued by no CA": issue("middle", self.ca, x509.BasicConstraints(False, None)),
            "issued without basic constraints": issue("middle", self.ca),
            "issued without keyCertSign": authority("middle", self.ca, signs_only),
            "outside name constraints": authority("middle", self.ca, elsewhere),
            "too long a path": authority("middle", root),
        }.items():
            self.check(name, False, node(issuer), issuer, root=root)

    def test_a_client_does_not_use_the_connections_of_one_with_another_ca(self):
        def case(driver, server):
            driver("get", id="a")
            other = authority("other").pem()
            driver.connect(endpoints=[server.url()], caPem=other, timeout_s=2, keepOpen=True)
            reason = "does not come from a CA in CaPem" if "mono" in driver.name else "certificate"
            self.assertRaisesRegex(Refused, reason, driver, "get", id="a")

        self.each(case)

    def test_calls_share_a_connection_and_open_watches_do_not_block_them(self):
        def case(driver, server):
            driver.connect(endpoints=server.endpoints(), caPem=self.ca.pem())
            for _ in range(3):
                self.assertTrue(driver("watch", space=1))
            for _ in range(2):
                self.assertEqual(driver("get", id="a"), {"connection": "4"})
            self.assertEqual(driver("closeWhileWatching"), "ObjectDisposedException")

        self.each(case)

    def test_calls_to_a_single_endpoint_reuse_connections(self):
        def case(driver, _):
            connections = [driver("get", id="a")["connection"] for _ in range(10)]
            self.assertLess(len(set(connections)), len(connections))

        self.each(case)

    def test_a_silent_node_ends_a_call_at_its_timeout(self):
        def case(driver, server):
            driver.connect(endpoints=[server.url()], caPem=self.ca.pem(), timeout_s=0.5)
            self.assertRaisesRegex(Refused, "did not answer in time", driver, "get", id="silent")

        self.each(case)


@unittest.skipUnless(harness.HAS_MONO, "no Mono")
class Sample(unittest.TestCase):
    """Poses here have WebXR's axes, and are in session space."""

    CAMERA_OFFSET_M = 1.1176

    @classmethod
    def setUpClass(cls):
        cls.phone = Driver("csharp-sample", [*harness.MONO_OLD_HANDLER, "unity/out/Phone.dll"])
        cls.addClassCleanup(cls.phone.close)

    def setUp(self):
        ca_pem = Path(demo().ca_file).read_text()
        self.phone.connect(caPem=ca_pem, cameraOffsetM=self.CAMERA_OFFSET_M)
        self.phone("state", state="SessionTracking")
        self.move_origin(rigid((0, 0, 0)), 1)

    def numbers(self, pose):
        return arkit_floor.to_numbers(harness.in_axes(self.phone.name, pose))

    def move_origin(self, pose, scale):
        self.phone("origin", pose=self.numbers(pose), scale=scale)
        self.world_from_session = pose @ rigid((0, scale * self.CAMERA_OFFSET_M, 0))
        self.scale = scale

    def capture(self, placed, shots, screen="portrait"):
        scaled = placed.copy()
        scaled[:3, 3] *= self.scale
        self.phone("capture", marker=self.numbers(self.world_from_session @ scaled))
        for shot in shots:
            self.update(shot, screen)

    def update(self, shot, screen="portrait", seconds=2):
        self.phone("update", frame=display_frame(self.phone, shot, screen), seconds=seconds)

    def marker(self):
        """Where the anchor is drawn, or None."""
        numbers = self.phone("look")["marker"]
        if numbers is None:
            return None
        world = harness.in_axes(self.phone.name, harness.from_numbers(numbers))
        pose = np.linalg.inv(self.world_from_session) @ world
        pose[:3, 3] /= self.scale
        return pose

    def reset_session(self):
        for state in "SessionInitializing", "SessionTracking":
            self.phone("state", state=state)

    def capture_wall(self, session=harness.HOSTING):
        shots = [wall_shot(session, degrees) for degrees in (-10, 5, 20)]
        self.capture(session @ harness.ANCHOR, shots)

    def host_wall_and_start_resolving(self):
        self.capture_wall()
        self.phone("resolve", id=self.phone("host"))

    def check_wall(self, session=harness.RESOLVING):
        self.update(wall_shot(session, 8))
        np.testing.assert_allclose(self.marker(), session @ harness.ANCHOR, atol=0.03)

    @arkit_floor.required
    def test_real_frames_are_hosted_in_each_screen_orientation_and_resolved_in_another(self):
        screens = list(arkit_floor.SCREENS)
        pairs = list(zip(screens, screens[1:] + screens[:1], strict=True))
        for hosting, resolving in harness.in_tier(self.id(), pairs):
            with self.subTest(f"{hosting} to {resolving}"):
                self.setUp()
                self.capture(arkit_floor.placed(), arkit_floor.shots("host", 960), hosting)
                self.phone("resolve", id=self.phone("host"))
                poses = []
                for shot in arkit_floor.shots("resolve", 960):
                    self.reset_session()
                    self.update(shot, resolving)
                    poses.append(self.marker())
                arkit_floor.check(poses)
                self.assertEqual(self.phone("look")["logged"], [])

    def test_the_user_is_asked_for_the_floor_of_an_anchor_that_has_one(self) -> None:
        self.capture_wall()
        self.phone("resolve", id=self.phone("host", floor="3"))
        self.update(wall_shot(harness.RESOLVING, 8))
        self.assertIsNone(self.marker())
        self.assertEqual(self.phone("status")["hint"], "Which floor are you on?")
        self.phone("set_floor", floor="3")
        self.check_wall()

    def test_the_xr_origin_may_be_moved_tilted_and_scaled(self):
        self.move_origin(rigid((4, -2, 9), ("y", 70), ("x", 30)), 10)
        self.host_wall_and_start_resolving()
        self.move_origin(rigid((-1, 5, 2), ("z", -40)), 0.25)
        self.check_wall()
        self.move_origin(rigid((3, 0, 0), ("y", 20)), 2)
        np.testing.assert_allclose(self.marker(), harness.RESOLVING @ harness.ANCHOR, atol=0.03)

    def test_a_session_that_does_not_track_yet_takes_no_image(self):
        self.host_wall_and_start_resolving()
        self.phone("state", state="SessionInitializing")
        before = self.phone("look")
        untracked = wall_shot(harness.RESOLVING, 8)._replace(pose=np.eye(4))
        self.capture(harness.ANCHOR, [untracked])
        self.update(untracked)
        self.assertEqual(self.phone("look"), before)
        self.assertIsNone(self.marker())
        self.phone("state", state="SessionTracking")
        self.check_wall()

    def test_a_reset_drops_captured_frames_results_and_the_call_in_flight(self):
        self.capture_wall(harness.RESOLVING)
        self.reset_session()
        self.assertRegex(self.phone("host"), "tracking was lost")
        self.host_wall_and_start_resolving()
        self.check_wall(harness.HOSTING)
        self.reset_session()
        self.update(wall_shot(harness.HOSTING, 0))
        self.reset_session()
        self.assertIsNone(self.marker())
        self.check_wall()

    def test_a_quick_move_keeps_a_whole_arc_and_the_marker_and_a_relocalization_does_not(self):
        def interrupt(*reasons):
            for reason in reasons:
                self.phone("state", state="SessionInitializing", reason=reason)
                drawn = self.marker()
            self.phone("state", state="SessionTracking")
            return drawn

        self.capture_wall()
        interrupt("ExcessiveMotion")
        self.assertRegex(self.phone("status")["hint"], "scan again")
        self.capture_arc()
        interrupt("ExcessiveMotion")
        self.look_around(range(3))
        self.assertEqual(self.phone("status"), {"hint": "", "progress": 1, "frames": 8})
        self.phone("resolve", id=self.phone("host"))
        self.check_wall()
        self.assertIsNotNone(interrupt("ExcessiveMotion", "InsufficientLight"))
        self.assertIsNone(interrupt("ExcessiveMotion", "Relocalizing"))
        self.check_wall()

    def test_a_jump_that_the_platform_anchor_does_not_follow_asks_for_another_scan(self) -> None:
        self.capture_wall()
        self.update(wall_shot(harness.HOSTING, 20), seconds=0.12)
        for session in harness.HOSTING, rigid((0.1, 0, 0)) @ harness.HOSTING:
            self.assertNotRegex(self.phone("status")["hint"], "scan again")
            self.update(wall_shot(session, 20), seconds=0.06)
        self.assertRegex(self.phone("status")["hint"], "scan again")

    def test_the_capture_and_the_marker_follow_the_platform_anchor(self) -> None:
        self.capture_wall()
        shifted = rigid((0.3, 0, 0)) @ harness.HOSTING
        self.phone("anchor", pose=self.numbers(shifted @ harness.ANCHOR))
        for degrees in 15, 10, 0, -5:
            self.update(wall_shot(shifted, degrees))
        self.phone("resolve", id=self.phone("host"))
        self.reset_session()
        self.check_wall()
        moved = rigid((0, 0, 0.3)) @ self.marker()
        self.phone("anchor", pose=self.numbers(moved))
        np.testing.assert_allclose(self.marker(), moved, atol=0.001)

    def test_a_refused_platform_anchor_is_asked_for_again(self) -> None:
        self.phone("refuse_anchor")
        self.capture_wall()
        self.update(wall_shot(harness.HOSTING, 20), seconds=0.12)
        shifted = rigid((0.3, 0, 0)) @ harness.HOSTING
        self.phone("anchor", pose=self.numbers(shifted @ harness.ANCHOR))
        self.update(wall_shot(shifted, 20), seconds=0.06)
        self.assertNotRegex(self.phone("status")["hint"], "scan again")

    def test_before_the_tap_at_most_three_images_are_taken_in_a_second(self) -> None:
        before, shot = self.phone("look")["images"], wall_shot(harness.HOSTING, 0)
        for step in range(10):
            self.update(shot._replace(pose=rigid((0.16 * step, 0, 1.5))), seconds=0.1)
        self.assertEqual(self.phone("look")["images"] - before, 3)

    def look_around(self, steps: range) -> None:
        """Walks along the wall, with the anchor out of view."""
        shot = wall_shot(harness.HOSTING, 0)
        for step in steps:
            self.update(shot._replace(pose=harness.HOSTING @ rigid((1.5 + 0.2 * step, 0, 1.5))))

    def capture_arc(self) -> None:
        shots = [wall_shot(harness.HOSTING, degrees) for degrees in range(-10, 30, 5)]
        self.capture(harness.HOSTING @ harness.ANCHOR, shots)

    def test_the_surroundings_are_captured_from_before_the_tap_and_asked_for(self) -> None:
        self.look_around(range(5))
        self.phone("state", state="SessionInitializing", reason="ExcessiveMotion")
        self.phone("state", state="SessionTracking")
        self.look_around(range(9, -1, -1))
        self.capture_arc()
        hint = "Now walk on and look around the room."
        self.assertEqual(self.phone("status"), {"hint": hint, "progress": 1, "frames": 18})
        self.look_around(range(1, 15))
        self.assertEqual(self.phone("status"), {"hint": "", "progress": 1, "frames": 32})
        self.capture(harness.HOSTING @ harness.ANCHOR, [])
        self.assertEqual(self.phone("status")["frames"], 0)

    def test_the_surroundings_can_be_turned_off(self) -> None:
        self.phone.connect(cameraOffsetM=self.CAMERA_OFFSET_M, hostSurroundings=False)
        self.look_around(range(3))
        self.capture_arc()
        self.look_around(range(3))
        self.assertEqual(self.phone("status"), {"hint": "", "progress": 1, "frames": 8})

    def test_the_search_has_a_progress_and_a_hint(self) -> None:
        self.host_wall_and_start_resolving()
        self.assertEqual(
            self.phone("status"), {"hint": "Look around.", "progress": 0, "frames": None}
        )
        self.check_wall()
        self.assertEqual(self.phone("status"), {"hint": "", "progress": 1, "frames": None})

    def test_a_large_image_is_shrunk_by_averaging(self) -> None:
        stripes = np.tile(np.array([0, 90, 210], np.uint8), (1440, 640))
        shot = Shot(stripes, [1920, 1440, 1600, 1600, 960, 720], wall_shot(harness.HOSTING, 0).pose)
        self.capture(harness.HOSTING @ harness.ANCHOR, [shot])
        (frame,) = self.phone("record")["frames"]
        self.assertEqual(set(base64.b64decode(frame["pixels"])), {100})

    def test_frames_are_sent_as_jpeg(self):
        before = self.phone("look")["encoded"]
        self.host_wall_and_start_resolving()
        self.check_wall()
        self.assertEqual(self.phone("look")["encoded"] - before, 4)

    def test_resolving_goes_on_after_an_error(self):
        self.host_wall_and_start_resolving()
        self.update(Shot(np.zeros((6, 8), np.uint8), [8, 6, 7, 7, 4, 3], np.eye(4)))
        (logged,) = self.phone("look")["logged"]
        self.assertRegex(logged, "^FIELD_INVALID")
        for _ in range(600):
            self.update(wall_shot(harness.RESOLVING, 8))
            if self.marker() is not None:
                break
            time.sleep(0.2)
        self.check_wall()
