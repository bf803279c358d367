#nullable enable
using System;
using System.Linq;
using System.Net.Http;
using System.Net.Security;
using System.Security.Cryptography.X509Certificates;
using System.Text.RegularExpressions;
using System.Threading;
using System.Threading.Tasks;

namespace Anchorhold
{
    /// <summary>Where a cluster is, and how to call it.</summary>
    public sealed class ClientOptions
    {
        /// <summary>URLs of nodes in different zones or of a balancer, separated by commas.</summary>
        public string? Endpoints { get; set; }

        /// <summary>A token, or on a server an API key.</summary>
        public string? Token { get; set; }

        /// <summary>
        /// In place of <see cref="Token"/>: fetches a token at first, and whenever a node refuses it. It may be
        /// called on any thread.
        /// </summary>
        public Func<CancellationToken, Task<string>>? FetchToken { get; set; }

        /// <summary>Time for a call with all its retries, at most 10 minutes. By default 30 s, and 60 s for BuildMap.</summary>
        public TimeSpan? Timeout { get; set; }

        /// <summary>The root CAs to trust in place of the system's, as PEM text.</summary>
        public string? CaPem { get; set; }

        /// <summary>Sends the requests in place of an HttpClientHandler. The client does not dispose of it.</summary>
        public HttpMessageHandler? Handler { get; set; }

        /// <summary>The wall clock. Tests replace it.</summary>
        internal Func<DateTimeOffset> Now { get; set; } = () => DateTimeOffset.UtcNow;

        /// <summary>The options in ANCHORHOLD_ENDPOINTS, ANCHORHOLD_API_KEY and ANCHORHOLD_CA_FILE.</summary>
        public static ClientOptions FromEnvironment()
        {
            var caFile = Environment.GetEnvironmentVariable("ANCHORHOLD_CA_FILE");
            return new ClientOptions
            {
                Endpoints = Environment.GetEnvironmentVariable("ANCHORHOLD_ENDPOINTS"),
                Token = Environment.GetEnvironmentVariable("ANCHORHOLD_API_KEY"),
                CaPem = string.IsNullOrEmpty(caFile) ? null : System.IO.File.ReadAllText(caFile),
            };
        }

        internal string[] Urls() => (Endpoints ?? "").Split(',').Select((endpoint, index) =>
        {
            // Not quoted: it may be a key in the wrong place.
            var isUrl = Uri.TryCreate(endpoint.Trim(), UriKind.Absolute, out var url) && url.Scheme is "http" or "https";
            if (!isUrl) throw new ArgumentException($"endpoint {index + 1} must be a URL, such as https://HOST:6480");
            if (CaPem != null && url.Scheme == "http") throw new ArgumentException("CaPem is set, but an http:// endpoint does not use TLS");
            return url.AbsoluteUri.TrimEnd('/');
        }).Distinct().ToArray();

        internal HttpClient NewHttpClient()
        {
            if (Handler != null && CaPem != null) throw new ArgumentException("set CaPem or Handler, not both");
            var handler = Handler ?? NewHandler();
            return new HttpClient(handler, Handler == null) { Timeout = System.Threading.Timeout.InfiniteTimeSpan };
        }

        private HttpClientHandler NewHandler()
        {
            // Mono allows two connections by default, and each watch keeps one.
            var handler = new HttpClientHandler { AllowAutoRedirect = false, MaxConnectionsPerServer = 64 };
            if (CaPem == null) return handler;
            var roots = Regex.Matches(CaPem, "-----BEGIN CERTIFICATE-----([^-]+)-----END").Cast<Match>()
                .Select(match => new X509Certificate2(Convert.FromBase64String(match.Groups[1].Value))).ToArray();
            if (roots.Length == 0) throw new ArgumentException("CaPem holds no PEM certificate");
            handler.ServerCertificateCustomValidationCallback = (_, certificate, sent, errors) =>
                (errors & ~SslPolicyErrors.RemoteCertificateChainErrors) == 0 && IsIssuedBy(roots, certificate, sent);
            return handler;
        }

        /// <summary>.NET Standard 2.1 has no custom trust store: the chain must have no fault but its unknown root.</summary>
        private static bool IsIssuedBy(X509Certificate2[] roots, X509Certificate2 certificate, X509Chain sent)
        {
            using var chain = new X509Chain();
            chain.ChainPolicy.RevocationMode = X509RevocationMode.NoCheck;
            chain.ChainPolicy.ApplicationPolicy.Add(new System.Security.Cryptography.Oid("1.3.6.1.5.5.7.3.1", "serverAuth"));
            chain.ChainPolicy.ExtraStore.AddRange(roots);
            foreach (var element in sent.ChainElements) chain.ChainPolicy.ExtraStore.Add(element.Certificate);
            chain.Build(certificate);
            var root = chain.ChainElements[chain.ChainElements.Count - 1].Certificate;
            return chain.ChainStatus.All(it => it.Status is X509ChainStatusFlags.NoError or X509ChainStatusFlags.UntrustedRoot)
                && roots.Any(it => it.RawData.SequenceEqual(root.RawData));
        }
    }
}
