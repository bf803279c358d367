// What the calls of a client share: the connections, the current node, the token and the cluster's id.
#nullable enable
using System;
using System.Net.Http;
using System.Threading;

namespace Anchorhold
{
    internal sealed class Transport : IDisposable
    {
        // Nodes remember a request id for 15 minutes; the rest allows for clock skew.
        public static readonly TimeSpan TimeoutMax = TimeSpan.FromMinutes(10);
        // The slowest uplink that requests get time for: 256 kbit/s.
        private const double BytesPerMsMin = 32;

        private readonly CancellationTokenSource closing = new();
        private readonly object gate = new();
        private int current;
        private long bytesInFlight;

        public Transport(ClientOptions options)
        {
            if (options.Timeout <= TimeSpan.Zero || options.Timeout > TimeoutMax)
            {
                throw new ArgumentException("Timeout must be positive, and at most 10 minutes");
            }
            (Credential, Endpoints, Timeout, Now) = (new(options), options.Urls(), options.Timeout, options.Now);
            current = new Random().Next(Endpoints.Length);
            Closed = closing.Token;
            Http = options.NewHttpClient();
        }

        public HttpClient Http { get; }
        public Credential Credential { get; }
        public Hedging Hedging { get; } = new();
        public string[] Endpoints { get; }
        public TimeSpan? Timeout { get; }
        public Func<DateTimeOffset> Now { get; }
        public CancellationToken Closed { get; }

        /// <summary>The cluster of the first response. Nodes of any other refuse requests that name it.</summary>
        public string? Cluster { get; set; }

        /// <summary>The highest data format that a node of that cluster has listed.</summary>
        public int Format { get; set; }

        /// <summary>Calls stay with one node until it fails. Any node forwards a call to its shard's leader.</summary>
        public string Endpoint => Endpoints[current];

        /// <summary>Whether the only way past a silent node is another connection to the same address.</summary>
        public bool Redials => Endpoints.Length == 1;

        /// <summary>What the bodies of all open calls take at the slowest rate.</summary>
        public double UploadMs => AddInFlight(0) / BytesPerMsMin;

        /// <summary>Counts the bodies of open calls, and returns the sum. They share one uplink, so a small call may wait for a large one.</summary>
        public long AddInFlight(long bytes) => Interlocked.Add(ref bytesInFlight, bytes);

        /// <summary>Whether a call that has failed so may succeed later, as when the network is back. Offline, FetchToken fails too.</summary>
        public bool MayRecover(AnchorholdException error) =>
            error.Failure.Retry == "new_credential" || (error.Code == "unauthenticated" && (error.Reason.Length == 0 || error.InnerException != null))
                ? Credential.IsFetched
                : error.Failure.Retry != "never";

        /// <summary>Leaves an endpoint for the next one, unless another call has done so.</summary>
        public void MoveOn(string endpoint)
        {
            lock (gate) current = Endpoint == endpoint ? (current + 1) % Endpoints.Length : current;
        }

        public void Dispose()
        {
            if (Closed.IsCancellationRequested) return;
            closing.Cancel();
            Http.Dispose();
            closing.Dispose();
        }
    }
}
