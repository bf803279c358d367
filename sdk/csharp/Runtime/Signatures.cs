// Verifies the signatures of certificates with BigInteger, because Mono has no ECDSA. All inputs are public, so
// nothing here has to take constant time.
#nullable enable
using System;
using System.Globalization;
using System.Linq;
using System.Numerics;
using System.Security.Cryptography;
using Point = System.ValueTuple<System.Numerics.BigInteger, System.Numerics.BigInteger, System.Numerics.BigInteger>;

namespace Anchorhold
{
    internal static class Signatures
    {
        private const string RsaKey = "1.2.840.113549.1.1.1", EllipticKey = "1.2.840.10045.2.1";
        private const int RsaBytesMin = 256, RsaBytesMax = 1024, RsaExponentBytesMax = 8;

        private static readonly Curve P256 = new(
            prime: "ffffffff00000001000000000000000000000000ffffffffffffffffffffffff",
            order: "ffffffff00000000ffffffffffffffffbce6faada7179e84f3b9cac2fc632551",
            b: "5ac635d8aa3a93e7b3ebbd55769886bc651d06b0cc53b0f63bce3c3e27d2604b",
            x: "6b17d1f2e12c4247f8bce6e563a440f277037d812deb33a0f4a13945d898c296",
            y: "4fe342e2fe1a7f9b8ee7eb4a7c0f9e162bce33576b315ececbb6406837bf51f5");

        private static readonly Curve P384 = new(
            prime: "fffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffffeffffffff0000000000000000ffffffff",
            order: "ffffffffffffffffffffffffffffffffffffffffffffffffc7634d81f4372ddf581a0db248b0a77aecec196accc52973",
            b: "b3312fa7e23ee7e4988e056be3f82d19181d9c6efe8141120314088f5013875ac656398d8a2ed19d2a85c8edd3ec2aef",
            x: "aa87ca22be8b05378eb1c71ef320ad746e1d3b628ba79b9859f741e082542a385502f25dbf55296c3a545e3872760ab7",
            y: "3617de4a96262c6f5d9e98bf9292dc29f8f41dbd289a147ce9da3113b5f0b8c00a60b1ce1d7e819d7a431d7c90ea0e5f");

        /// <summary>Whether the key, a SubjectPublicKeyInfo, has signed the message. Null if the algorithm or the key is not supported.</summary>
        public static bool? Verify(string algorithm, Der key, byte[] message, byte[] signature)
        {
            var keyKind = key[0][0].Oid;
            using HashAlgorithm? hash = (keyKind, algorithm) switch
            {
                (RsaKey, "1.2.840.113549.1.1.11") or (EllipticKey, "1.2.840.10045.4.3.2") => SHA256.Create(),
                (RsaKey, "1.2.840.113549.1.1.12") or (EllipticKey, "1.2.840.10045.4.3.3") => SHA384.Create(),
                (RsaKey, "1.2.840.113549.1.1.13") or (EllipticKey, "1.2.840.10045.4.3.4") => SHA512.Create(),
                _ => null,
            };
            if (hash == null) return null;
            var digest = hash.ComputeHash(message);
            if (keyKind == RsaKey) return VerifyRsa(new Der(key[1].Bits), digest, signature);
            var curve = key[0][1].Oid switch { "1.2.840.10045.3.1.7" => P256, "1.3.132.0.34" => P384, _ => null };
            return curve?.Verify(key[1].Bits, digest, new Der(signature));
        }

        /// <summary>PKCS #1 v1.5. The expected block is built and compared whole, so nothing of the signature is parsed.</summary>
        private static bool? VerifyRsa(Der key, byte[] digest, byte[] signature)
        {
            var (modulus, bytes) = (key[0].Number, key[0].Content.SkipWhile(it => it == 0).Count());
            if (bytes is < RsaBytesMin or > RsaBytesMax || key[1].Content.Length > RsaExponentBytesMax) return null;
            // The identifiers of SHA-256, SHA-384 and SHA-512 end in 1, 2 and 3.
            var (length, hashId) = ((byte)digest.Length, (byte)(digest.Length / 16 - 1));
            var digestInfo = new byte[] { 0x30, (byte)(length + 17), 0x30, 13, 6, 9, 0x60, 0x86, 0x48, 1, 0x65, 3, 4, 2, hashId, 5, 0, 4, length };
            var padding = Enumerable.Repeat((byte)0xFF, bytes - 3 - digestInfo.Length - length);
            var block = padding.Prepend((byte)1).Append((byte)0).Concat(digestInfo).Concat(digest);
            var number = Der.Unsigned(signature);
            return number < modulus && BigInteger.ModPow(number, key[1].Number, modulus) == Der.Unsigned(block);
        }

        /// <summary>y² = x³ − 3x + b, of prime order. Points are projective (x, y, z), and (0, 1, 0) is the point at infinity.</summary>
        private sealed class Curve
        {
            private readonly int bytes;
            private readonly BigInteger prime, order, b;
            private readonly Point generator;

            public Curve(string prime, string order, string b, string x, string y)
            {
                static BigInteger Hex(string digits) => BigInteger.Parse("0" + digits, NumberStyles.HexNumber, CultureInfo.InvariantCulture);
                (bytes, this.prime, this.order, this.b) = (prime.Length / 2, Hex(prime), Hex(order), Hex(b));
                generator = (Hex(x), Hex(y), BigInteger.One);
            }

            /// <summary>ECDSA. Null unless the key is an uncompressed point.</summary>
            public bool? Verify(byte[] key, byte[] digest, Der signature)
            {
                if (key.Length != 1 + 2 * bytes || key[0] != 4) return null;
                var (x, y) = (Der.Unsigned(key.Skip(1).Take(bytes)), Der.Unsigned(key.Skip(1 + bytes)));
                var (r, s) = (signature[0].Number, signature[1].Number);
                if (!Reduced(x * x * x - 3 * x + b - y * y).IsZero || r.IsZero || s.IsZero || r >= order || s >= order) return false;
                var inverse = BigInteger.ModPow(s, order - 2, order);
                var (u, v) = (Der.Unsigned(digest.Take(bytes)) * inverse % order, r * inverse % order);
                // u times the generator plus v times the key, with shared doublings.
                Point sum = (0, 1, 0);
                for (var bit = 8 * bytes - 1; bit >= 0; bit--)
                {
                    sum = Add(sum, sum);
                    if (!(u >> bit).IsEven) sum = Add(sum, generator);
                    if (!(v >> bit).IsEven) sum = Add(sum, (x, y, 1));
                }
                var (sumX, _, sumZ) = sum;
                return !sumZ.IsZero && Reduced(sumX * BigInteger.ModPow(sumZ, prime - 2, prime)) % order == r;
            }

            /// <summary>The complete addition law: it also holds for equal points, opposite ones and infinity.</summary>
            private Point Add(Point first, Point second)
            {
                var ((x1, y1, z1), (x2, y2, z2)) = (first, second);
                var (xx, yy, zz) = (x1 * x2, y1 * y2, z1 * z2);
                var (xy, xz, yz) = (x1 * y2 + x2 * y1, x1 * z2 + x2 * z1, y1 * z2 + y2 * z1);
                var (e, f, g) = (Reduced(3 * (b * zz - xz)), Reduced(3 * (b * xz - xx - 3 * zz)), 3 * (xx - zz));
                return (Reduced(xy * (yy - e) - yz * f), Reduced(g * f + (yy + e) * (yy - e)), Reduced(yz * (yy + e) + xy * g));
            }

            private BigInteger Reduced(BigInteger number) => (number % prime + prime) % prime;
        }
    }
}
