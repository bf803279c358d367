#nullable enable
using System;
using System.Linq;
using System.Net.Http;
using System.Threading;
using System.Threading.Tasks;

namespace Anchorhold
{
    /// <summary>Encodes 8-bit gray rows, the top one first, as a baseline JPEG. The quality is from 1 to 100. It runs on any thread.</summary>
    public delegate byte[] JpegEncoder(byte[] pixels, int width, int height, int quality);

    /// <summary>Where a cluster is, and how to call it.</summary>
    public sealed class ClientOptions
    {
        // For each endpoint. Mono allows two by default, and each watch keeps one.
        private const int ConnectionsMax = 64;

        /// <summary>URLs of nodes in different zones or of a balancer, separated by commas.</summary>
        public string? Endpoints { get; set; }

        /// <summary>A token, or on a server an API key.</summary>
        public string? Token { get; set; }

        /// <summary>
        /// In place of <see cref="Token"/>: fetches a token at first, and whenever a node refuses it. It may be
        /// called on any thread.
        /// </summary>
        public Func<CancellationToken, Task<string>>? FetchToken { get; set; }

        /// <summary>
        /// Time for a call with all its retries, at most 10 minutes. By default 30 s, or 60 s to build a map, plus 1 s for each
        /// 32 kB that the client is uploading.
        /// </summary>
        public TimeSpan? Timeout { get; set; }

        /// <summary>The root CAs to trust in place of the system's, as PEM text.</summary>
        public string? CaPem { get; set; }

        /// <summary>Sends the requests in place of an HttpClientHandler. The client does not dispose of it.</summary>
        public HttpMessageHandler? Handler { get; set; }

        /// <summary>Encodes frames. Without it they are sent as pixels, which take five times the bytes. The AR Foundation sample has one.</summary>
        public JpegEncoder? EncodeJpeg { get; set; }

        /// <summary>The CA file and its first text. It is followed unless the app has set another CaPem.</summary>
        private (string? File, string? Pem) CaSource { get; set; }

        /// <summary>The wall clock. Tests replace it.</summary>
        internal Func<DateTimeOffset> Now { get; set; } = () => DateTimeOffset.UtcNow;

        /// <summary>The options in ANCHORHOLD_ENDPOINTS, ANCHORHOLD_API_KEY and ANCHORHOLD_CA_FILE.</summary>
        public static ClientOptions FromEnvironment()
        {
            var caFile = Environment.GetEnvironmentVariable("ANCHORHOLD_CA_FILE");
            var pem = string.IsNullOrEmpty(caFile) ? null : System.IO.File.ReadAllText(caFile);
            return new ClientOptions
            {
                Endpoints = Environment.GetEnvironmentVariable("ANCHORHOLD_ENDPOINTS"),
                Token = Environment.GetEnvironmentVariable("ANCHORHOLD_API_KEY"),
                CaPem = pem,
                CaSource = (caFile, pem),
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

        private HttpMessageHandler NewHandler()
        {
            var ca = CaPem == null ? null : new PrivateCa(CaPem, CaPem == CaSource.Pem ? CaSource.File : null);
            var handler = new HttpClientHandler { AllowAutoRedirect = false };
            try
            {
                handler.MaxConnectionsPerServer = ConnectionsMax;
            }
            catch (NotImplementedException)
            {
                handler.Dispose();
                return new WebRequestHandler(ConnectionsMax, ca);
            }
            if (ca == null) return handler;
            handler.ServerCertificateCustomValidationCallback = (request, certificate, sent, errors) =>
                ca.Accepts(request.RequestUri, certificate, sent, errors);
            return handler;
        }
    }
}
