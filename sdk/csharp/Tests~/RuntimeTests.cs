// The code for Unity's runtime, where it needs no Mono. sdk/tests/test_unity.py has the rest.
using System.Reflection;
using System.Security.Cryptography;
using System.Security.Cryptography.X509Certificates;
using System.Text;
using Anchorhold;
using Anchorhold.Api;
using static Check;

static class RuntimeTests
{
    public static readonly Dictionary<string, Func<Task>> All = new()
    {
        ["no copy is sent while a body advances"] = async () =>
        {
            var (asked, silent) = (0, new TaskCompletionSource<HttpResponseMessage>());
            using var response = await new Hedging().RaceAsync(
                "", 1, 1, () => ++asked < 3, (isCopy, _) => isCopy ? Task.FromResult(new HttpResponseMessage()) : silent.Task, default);
            Equal(3, asked);
        },
        ["code stripping keeps every serialized property"] = Sync(() =>
        {
            var messages = typeof(Anchor).Assembly.GetTypes().Where(it => it.Namespace == "Anchorhold.Api");
            var properties = messages.Append(typeof(Failure)).Append(typeof(ServerInfo)).Append(typeof(WatchStream).GetNestedType("End", BindingFlags.NonPublic))
                .SelectMany(it => it.GetProperties()).ToList();
            Equal(true, properties.Count > 200);
            Equal(Array.Empty<string>(), properties.Where(it => !it.IsDefined(typeof(PreserveAttribute))).Select(it => $"{it.DeclaringType}.{it.Name}"));
        }),
        ["a field is written unless it has no presence and its default value"] = Sync(() =>
        {
            var request = new LocalizeRequest { Position = new() { Local = new(), RangeM = 0 } };
            Equal("""{"position":{"local":{},"rangeM":0.0}}""", Encoding.UTF8.GetString(Json.Write(request)));
        }),
        ["a large request is written in pieces"] = async () =>
        {
            var (body, written) = (RandomNumberGenerator.GetBytes(200_000), new Writes());
            var client = new AnchorholdClient(new() { Endpoints = "http://127.0.0.1", Token = "secret", Handler = new Sink(written) });
            await client.CallAsync(Methods.Localize, new() { Observation = new() { Pixels = body } });
            Equal((64 << 10, body), (written.Longest, Json.Read<LocalizeRequest>(Gzip.UnpackIfPacked(written.ToArray())).Observation.Pixels));
        },
        ["a changed CA file is used for the next handshake, and a damaged one is not"] = Sync(() =>
        {
            var ((oldPem, _), (newPem, leaf), file) = (IssuePem("a"), IssuePem("a"), Path.GetTempFileName());
            var ca = new PrivateCa(oldPem, file);
            foreach (var (text, isAccepted) in new[] { (oldPem, false), (newPem, true), ("", true), (oldPem, false) })
            {
                File.WriteAllText(file, text);
                Equal(isAccepted, ca.Accepts(new("https://a"), new X509Certificate2(leaf), null, System.Net.Security.SslPolicyErrors.None));
            }
            File.Delete(file);
        }),
        ["signatures are verified as .NET makes them"] = Sync(() =>
        {
            using var rsa = RSA.Create(2048);
            foreach (var (hash, index) in new[] { (HashAlgorithmName.SHA256, 0), (HashAlgorithmName.SHA384, 1), (HashAlgorithmName.SHA512, 2) })
            {
                CheckSignature($"1.2.840.113549.1.1.{11 + index}", rsa, message => rsa.SignData(message, hash, RSASignaturePadding.Pkcs1));
                foreach (var curve in new[] { ECCurve.NamedCurves.nistP256, ECCurve.NamedCurves.nistP384 })
                {
                    using var key = ECDsa.Create(curve);
                    CheckSignature($"1.2.840.10045.4.3.{2 + index}", key, message => key.SignData(message, hash, DSASignatureFormat.Rfc3279DerSequence));
                    var zeros = new byte[] { 0x30, 6, 2, 1, 0, 2, 1, 0 };
                    Equal(false, Signatures.Verify($"1.2.840.10045.4.3.{2 + index}", new Der(key.ExportSubjectPublicKeyInfo()), [1], zeros));
                }
            }
            var withSha1 = rsa.SignData([1], HashAlgorithmName.SHA1, RSASignaturePadding.Pkcs1);
            Equal(null, Signatures.Verify("1.2.840.113549.1.1.5", new Der(rsa.ExportSubjectPublicKeyInfo()), [1], withSha1));
        }),
        ["a wildcard stands for one label, and an address needs an address"] = Sync(() =>
        {
            var (ca, leaf) = Issue("*.nodes.example", "*.example", "a.test", "127.0.0.1");
            var hosts = new[] { "b.nodes.example", "A.test", "a.test.", "[::1]", "a.b.nodes.example", "nodes.example", "ba.test", "127.0.0.1" };
            Equal(hosts[..4], hosts.Where(host => ca.Fault(new Uri($"https://{host}:1"), leaf, []) == null));
        }),
        ["a changed or cut certificate is refused without an exception"] = Sync(() =>
        {
            var ((ca, leaf), url) = (Issue("a.test"), new Uri("https://a.test"));
            Equal(null, ca.Fault(url, leaf, []));
            var signed = new Der(leaf)[0].Raw;
            var start = leaf.AsSpan().IndexOf(signed);
            for (var at = start; at < start + signed.Length; at++)
            {
                var changed = (byte[])leaf.Clone();
                changed[at] ^= (byte)(1 << at % 8);
                Equal((at, true), (at, ca.Fault(url, changed, []) != null && ca.Fault(url, leaf[..at], []) != null));
            }
        }),
    };

    private static Func<Task> Sync(Action test) => () => Task.Run(test);

    private static void CheckSignature(string algorithm, AsymmetricAlgorithm key, Func<byte[], byte[]> sign)
    {
        var (publicKey, signature) = (new Der(key.ExportSubjectPublicKeyInfo()), sign([1]));
        Equal(true, Signatures.Verify(algorithm, publicKey, [1], signature));
        Equal(false, Signatures.Verify(algorithm, publicKey, [2], signature));
        signature[^1] ^= 1;
        Equal(false, Signatures.Verify(algorithm, publicKey, [1], signature));
    }

    /// <summary>A CA, and its certificate for these DNS names and for ::1.</summary>
    private static (PrivateCa, byte[]) Issue(params string[] hosts)
    {
        var (pem, leaf) = IssuePem(hosts);
        return (new PrivateCa(pem), leaf);
    }

    private static (string, byte[]) IssuePem(params string[] hosts)
    {
        using var key = ECDsa.Create(ECCurve.NamedCurves.nistP256);
        var (from, until) = (DateTimeOffset.UtcNow.AddDays(-1), DateTimeOffset.UtcNow.AddYears(40));
        var (root, leaf) = (new CertificateRequest("CN=CA", key, HashAlgorithmName.SHA256), new CertificateRequest("CN=a", key, HashAlgorithmName.SHA256));
        root.CertificateExtensions.Add(new X509BasicConstraintsExtension(true, true, 0, true));
        var names = new SubjectAlternativeNameBuilder();
        foreach (var host in hosts) names.AddDnsName(host);
        names.AddIpAddress(System.Net.IPAddress.IPv6Loopback);
        leaf.CertificateExtensions.Add(names.Build());
        using var ca = root.CreateSelfSigned(from, until);
        return (ca.ExportCertificatePem(), leaf.Create(ca, from, until, [1]).RawData);
    }

    private sealed class Writes : MemoryStream
    {
        public int Longest;

        public override void Write(byte[] buffer, int offset, int count)
        {
            Longest = Math.Max(Longest, count);
            base.Write(buffer, offset, count);
        }
    }

    private sealed class Sink(Stream written) : HttpMessageHandler
    {
        protected override async Task<HttpResponseMessage> SendAsync(HttpRequestMessage request, CancellationToken cancel)
        {
            await request.Content.CopyToAsync(written, cancel);
            return new() { Content = new StringContent("{}") };
        }
    }
}
