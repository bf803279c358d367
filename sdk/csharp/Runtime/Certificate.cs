// The parts of an X.509 certificate (RFC 5280) that a TLS client checks. PrivateCa says why Mono needs this.
#nullable enable
using System;
using System.Collections.Generic;
using System.Globalization;
using System.Linq;
using System.Net;
using System.Text;

namespace Anchorhold
{
    /// <summary>Every member throws a FormatException if the part that it reads is malformed.</summary>
    internal sealed class Certificate
    {
        public const string ServerAuth = "1.3.6.1.5.5.7.3.1";
        private const string KeyUsage = "2.5.29.15", AlternativeNames = "2.5.29.17", BasicConstraints = "2.5.29.19";
        private const string NameConstraints = "2.5.29.30", ExtendedKeyUsage = "2.5.29.37";
        private const byte VersionTag = 0xA0, ExtensionsTag = 0xA3, DnsNameTag = 0x82, IpAddressTag = 0x87;
        private const byte KeyCertSign = 0x04;

        private readonly Der signed, algorithm, validity, publicKey;
        private readonly byte[] signature;
        private readonly Dictionary<string, Der> extensions = new();
        private readonly string? unsupportedExtension;

        public Certificate(byte[] raw)
        {
            var whole = new Der(raw);
            (Raw, signed, signature) = (raw, whole[0], whole[2].Bits);
            var serial = signed[0].Tag == VersionTag ? 1 : 0;
            (algorithm, Issuer, validity) = (signed[serial + 1], signed[serial + 2].Raw, signed[serial + 3]);
            (Subject, publicKey) = (signed[serial + 4].Raw, signed[serial + 5]);
            foreach (var extension in signed.Children.Where(it => it.Tag == ExtensionsTag).SelectMany(it => it[0].Children))
            {
                var (id, hasFlag) = (extension[0].Oid, extension[1].Tag == Der.Boolean);
                if (id is KeyUsage or AlternativeNames or BasicConstraints or ExtendedKeyUsage)
                {
                    if (!extensions.TryAdd(id, new Der(extension[hasFlag ? 2 : 1].Content))) throw new FormatException("repeated extension");
                }
                else if (id == NameConstraints || (hasFlag && !extension[1].Number.IsZero))
                {
                    unsupportedExtension = id;
                }
            }
        }

        public byte[] Raw { get; }
        public byte[] Issuer { get; }
        public byte[] Subject { get; }

        /// <summary>Why it cannot be in a server's chain at this time, as the end of a sentence, or null.</summary>
        public string? Fault(DateTime now)
        {
            var (from, until) = (Time(validity[0]), Time(validity[1]));
            if (now < from || until < now) return $"is valid from {from:u} to {until:u}, and the device's time is {now:u}";
            if (unsupportedExtension != null) return $"has the extension {unsupportedExtension}, which is not supported under Mono";
            var isForServers = !extensions.TryGetValue(ExtendedKeyUsage, out var usages) || usages.Children.Any(it => it.Oid == ServerAuth);
            return isForServers ? null : "lacks the extended key usage serverAuth";
        }

        /// <summary>Whether it is a CA that may have this many other CAs between itself and a server.</summary>
        public bool MayIssue(int casBelow)
        {
            if (extensions.TryGetValue(KeyUsage, out var usage) && (usage.Bits.FirstOrDefault() & KeyCertSign) == 0) return false;
            if (!extensions.TryGetValue(BasicConstraints, out var constraints)) return false;
            return constraints.Children.Any(it => it.Tag == Der.Boolean && !it.Number.IsZero)
                && constraints.Children.All(it => it.Tag != Der.Integer || casBelow <= it.Number);
        }

        /// <summary>Why the issuer's key does not prove it, or null.</summary>
        public string? SignatureFault(Certificate issuer) => Signatures.Verify(algorithm[0].Oid, issuer.publicKey, signed.Raw, signature) switch
        {
            true => null,
            false => "its signature is not that of a CA in CaPem",
            null => "under Mono, a CA must sign with RSA PKCS #1 (2048 bits or more) or ECDSA (P-256 or P-384), and with SHA-2",
        };

        /// <summary>Whether a subject alternative name is the URL's host. A wildcard stands for the first label.</summary>
        public bool Names(Uri url)
        {
            if (!extensions.TryGetValue(AlternativeNames, out var names)) return false;
            if (url.HostNameType is UriHostNameType.IPv4 or UriHostNameType.IPv6)
            {
                var address = IPAddress.Parse(url.DnsSafeHost).GetAddressBytes();
                return names.Children.Any(it => it.Tag == IpAddressTag && it.Content.SequenceEqual(address));
            }
            var host = url.IdnHost.TrimEnd('.').ToLowerInvariant();
            var wildcard = host.Count(it => it == '.') < 2 ? null : "*" + host[host.IndexOf('.')..];
            return names.Children.Where(it => it.Tag == DnsNameTag)
                .Select(it => Encoding.ASCII.GetString(it.Content).ToLowerInvariant()).Any(name => name == host || name == wildcard);
        }

        private static DateTime Time(Der time)
        {
            var text = Encoding.ASCII.GetString(time.Content);
            if (time.Tag == Der.UtcTime) text = (string.CompareOrdinal(text, "50") < 0 ? "20" : "19") + text;
            return DateTime.ParseExact(text, "yyyyMMddHHmmss'Z'", CultureInfo.InvariantCulture);
        }
    }
}
