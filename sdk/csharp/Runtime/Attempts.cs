// Sends a call until it is answered, no retry can help, or its time is over. Each error of a node says
// what to do about it. All attempts of a write carry one request id, so together they have one effect.
#nullable enable
using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Globalization;
using System.IO;
using System.Linq;
using System.Net;
using System.Net.Http;
using System.Net.Http.Headers;
using System.Security.Authentication;
using System.Threading;
using System.Threading.Tasks;
using Newtonsoft.Json;

namespace Anchorhold
{
    /// <summary>The attempts of one call.</summary>
    internal sealed class Attempts
    {
        private const double TimeoutMs = 30_000;
        private const double BuildTimeoutMs = 60_000;
        // Time for the first attempt. Each attempt that runs out of time doubles it.
        private const double AttemptMs = 5000;
        // Time before a build is hedged.
        private const double BuildLateMs = 20_000;
        // After a timeout, an attempt is hedged when this share of its time is over, however large its request is.
        private const double RetryShare = 0.75;
        private const int GzipAboveBytes = 16 << 10;
        private const double PauseMsMin = 20;
        private const double PauseMsMax = 1000;
        private const string ClusterId = "anchorhold-cluster-id";

        private readonly Transport transport;
        private readonly string path;
        private readonly byte[] body;
        private readonly string? requestId;
        private readonly TimeSpan? chosenTimeout;
        private readonly Stopwatch running = Stopwatch.StartNew();
        private readonly DateTimeOffset started;
        // Endpoints that will never serve the call, and those of another cluster than the client's.
        private readonly HashSet<string> refusing = new(), foreign = new();
        // The compressed body, if that is what is sent.
        private readonly byte[]? packed;
        private double timeMs;
        // When a piece of the body was last written, by the running clock.
        private long pieceMs;
        // The first error of FetchToken. Retries may cause others, as by using up a one-time code.
        private Exception? tokenError;
        private int failures, timeouts;
        private bool mayHaveApplied, hasRefreshed;

        public Attempts(Transport transport, string path, byte[] body, string? requestId = null, TimeSpan? timeout = null)
        {
            (this.transport, this.path, this.body, this.requestId, chosenTimeout) = (transport, path, body, requestId, timeout ?? transport.Timeout);
            if (body.Length > GzipAboveBytes && !IsStream) packed = Gzip.Pack(body);
            started = transport.Now();
        }

        /// <summary>Takes over a successful response from an endpoint.</summary>
        public delegate Task<T> Reader<T>(HttpResponseMessage response, string endpoint, CancellationToken cancel);

        /// <summary>For a mirror, which shows each failure of FetchToken and retries by itself.</summary>
        public bool FetchesTokenOnce { get; set; }

        /// <summary>By two clocks: the monotonic one stops while a device sleeps, and the other can be set back.</summary>
        private double LeftMs => timeMs - Math.Max(running.ElapsedMilliseconds, (transport.Now() - started).TotalMilliseconds);

        private bool IsStream => path == WatchStream.Path;

        private bool BuildsMap => path == Api.Methods.BuildMap.Path || path == Api.Methods.HostAnchor.Path;

        private double UploadMs => transport.UploadMs;

        /// <summary>Whether an exception says that a connection broke, or carried no valid response.</summary>
        public static bool IsBreak(Exception error) =>
            error is HttpRequestException or IOException or WebException or JsonException or InvalidDataException
                or OperationCanceledException or ObjectDisposedException;

        public static async Task<byte[]> BodyAsync(HttpResponseMessage response, CancellationToken cancel)
        {
            // .NET Standard 2.1 cannot cancel the read in another way.
            using (response)
            using (cancel.Register(response.Dispose))
            {
                using var stream = await response.Content.ReadAsStreamAsync().ConfigureAwait(false);
                using var bytes = new MemoryStream();
                await stream.CopyToAsync(bytes, cancel).ConfigureAwait(false);
                return Gzip.UnpackIfPacked(bytes.ToArray());
            }
        }

        public async Task<T> RunAsync<T>(Reader<T> read, CancellationToken cancel)
        {
            var bytes = (packed ?? body).Length;
            transport.AddInFlight(bytes);
            try
            {
                timeMs = chosenTimeout?.TotalMilliseconds ?? Math.Min((BuildsMap ? BuildTimeoutMs : TimeoutMs) + UploadMs, Transport.TimeoutMax.TotalMilliseconds);
                return await RetryAsync(read, cancel).ConfigureAwait(false);
            }
            finally
            {
                transport.AddInFlight(-bytes);
            }
        }

        private async Task<T> RetryAsync<T>(Reader<T> read, CancellationToken cancel)
        {
            // The error to report when time is over: a node's reason or a refused certificate says more than a dead connection.
            AnchorholdException? report = null;
            while (true)
            {
                ThrowIfEnded(cancel);
                var fetching = transport.Credential.GetAsync(transport.Closed);
                if (await TokenAsync(fetching, cancel).ConfigureAwait(false) is not { } token) continue;
                tokenError = null;
                // After every wait: a device that has slept must not send a request id that nodes have forgotten.
                if (report != null && LeftMs <= 0) throw Final(report);
                var endpoint = transport.Endpoint;
                try
                {
                    return await OnceAsync(endpoint, token, read, cancel).ConfigureAwait(false);
                }
                catch (AnchorholdException error)
                {
                    mayHaveApplied |= error.Failure.Outcome == "unknown";
                    if (report == null || RankOf(error) >= RankOf(report)) report = error;
                    var pauseMs = NextAttempt(endpoint, error.Failure, fetching) ?? throw Final(error);
                    if (LeftMs <= pauseMs) throw Final(report!);
                    await Task.Delay(TimeSpan.FromMilliseconds(pauseMs), cancel).ConfigureAwait(false);
                }
            }
        }

        /// <summary>How much an error says about its cause. A call's last attempt is often too short to learn it.</summary>
        private static int RankOf(AnchorholdException error)
        {
            if (error.Reason == Reasons.RegionUnavailable || error.Metadata.ContainsKey("quorum")) return 3;
            if (error.Reason == Reasons.DeadlineExceeded) return 1;
            return error.Reason.Length > 0 || error.GetBaseException() is AuthenticationException ? 2 : 0;
        }

        private void ThrowIfEnded(CancellationToken cancel)
        {
            cancel.ThrowIfCancellationRequested();
            if (transport.Closed.IsCancellationRequested) throw new ObjectDisposedException(nameof(AnchorholdClient));
        }

        private AnchorholdException Final(AnchorholdException error)
        {
            error.RequestId = requestId;
            error.OutcomeUnknown = requestId != null && mayHaveApplied && error.Failure.Outcome != "final";
            return error;
        }

        /// <summary>Null after a pause, if FetchToken is to be called again.</summary>
        private async Task<string?> TokenAsync(Task<string> fetching, CancellationToken cancel)
        {
            if (!fetching.IsCompleted)
            {
                using var waiting = CancellationTokenSource.CreateLinkedTokenSource(cancel, transport.Closed);
                var late = Task.Delay(TimeSpan.FromMilliseconds(Math.Max(LeftMs, 0)), waiting.Token);
                await Task.WhenAny(fetching, late).ConfigureAwait(false);
                waiting.Cancel();
                ThrowIfEnded(cancel);
            }
            if (fetching.Status == TaskStatus.RanToCompletion) return fetching.Result;
            transport.Credential.Discard(fetching);
            var cause = fetching.Exception?.InnerException;
            var pauseMs = Math.Min(PauseMsMin * Math.Pow(2, failures++), PauseMsMax);
            var isFinal = FetchesTokenOnce || !transport.Credential.MayFetchAgain(cause);
            if (!isFinal) cause = tokenError ??= cause;
            if (!isFinal && LeftMs > pauseMs)
            {
                await Task.Delay(TimeSpan.FromMilliseconds(pauseMs), cancel).ConfigureAwait(false);
                return null;
            }
            var message = $"no token: {cause?.Message ?? "FetchToken did not finish in time"}";
            var reason = (cause as AnchorholdException)?.Reason ?? "";
            throw Final(new(new Failure { Code = "unauthenticated", Reason = reason, Message = message, Retry = "never", Outcome = "not_applied" }, cause));
        }

        private async Task<T> OnceAsync<T>(string endpoint, string token, Reader<T> read, CancellationToken cancel)
        {
            // Stopping a build early would waste its work.
            var firstMs = BuildsMap ? timeMs : AttemptMs + UploadMs;
            var attemptMs = (int)Math.Max(1, Math.Min(firstMs * Math.Pow(2, timeouts), LeftMs));
            using var timeout = CancellationTokenSource.CreateLinkedTokenSource(cancel, transport.Closed);
            timeout.CancelAfter(attemptMs);
            try
            {
                var response = await HedgeAsync(endpoint, token, attemptMs, timeout.Token).ConfigureAwait(false);
                if (!IsStream)
                {
                    // A large response has the rest of the call's time.
                    timeout.CancelAfter((int)Math.Max(1, LeftMs));
                    if (response.Headers.TryGetValues(ClusterId, out var named)) transport.Cluster ??= named.First();
                }
                return await read(response, endpoint, timeout.Token).ConfigureAwait(false);
            }
            catch (Exception cause) when (IsBreak(cause))
            {
                ThrowIfEnded(cancel);
                throw timeout.IsCancellationRequested
                    ? AnchorholdException.Unanswered("deadline_exceeded", $"{endpoint} did not answer in time", cause)
                    : AnchorholdException.Unanswered("unavailable", $"{endpoint} did not answer: {cause.GetBaseException().Message}", cause);
            }
        }

        private Task<HttpResponseMessage> HedgeAsync(string endpoint, string token, int attemptMs, CancellationToken cancel)
        {
            var isCostly = path == Api.Methods.Localize.Path || transport.AddInFlight(0) > GzipAboveBytes;
            var lateMs = Math.Max(transport.Hedging.LateMs(path), BuildsMap ? BuildLateMs : isCostly ? AttemptMs : 0);
            var delayMs = Math.Min(lateMs + UploadMs, timeouts > 0 ? attemptMs * RetryShare : attemptMs);
            if (!transport.Redials) return PostAsync(endpoint, token, attemptMs, cancel);
            bool IsUploading() => (packed ?? body).Length > GzipAboveBytes && running.ElapsedMilliseconds - Interlocked.Read(ref pieceMs) < lateMs;
            return transport.Hedging.RaceAsync(path, delayMs < attemptMs ? delayMs : Timeout.Infinite, lateMs / 2, IsUploading, (isCopy, own) =>
            {
                mayHaveApplied |= isCopy;
                return PostAsync(endpoint, token, attemptMs, own);
            }, cancel);
        }

        private void NotePiece() => Interlocked.Exchange(ref pieceMs, running.ElapsedMilliseconds);

        private async Task<HttpResponseMessage> PostAsync(string endpoint, string token, int attemptMs, CancellationToken cancel)
        {
            using var request = new HttpRequestMessage(HttpMethod.Post, endpoint + path) { Content = new PiecewiseContent(packed ?? body, NotePiece) };
            if (packed != null) request.Content.Headers.ContentEncoding.Add("gzip");
            if (!IsStream) request.Headers.Add("accept-encoding", "gzip");
            request.Content.Headers.ContentType = new MediaTypeHeaderValue(IsStream ? "application/connect+json" : "application/json");
            request.Headers.Authorization = new AuthenticationHeaderValue("Bearer", token);
            if (!IsStream) request.Headers.Add("connect-timeout-ms", attemptMs.ToString(CultureInfo.InvariantCulture));
            if (transport.Cluster is { } cluster) request.Headers.Add(ClusterId, cluster);
            if (IsStream && transport.Redials) request.Headers.Add(WatchStream.ProgressHeader, WatchStream.ProgressMs.ToString(CultureInfo.InvariantCulture));
            var response = await transport.Http.SendAsync(request, HttpCompletionOption.ResponseHeadersRead, cancel).ConfigureAwait(false);
            if (response.IsSuccessStatusCode) return response;
            throw AnchorholdException.Of(endpoint, (int)response.StatusCode, await BodyAsync(response, cancel).ConfigureAwait(false));
        }

        /// <summary>Chooses the next node. Returns the pause before asking it, or null to give up.</summary>
        private double? NextAttempt(string endpoint, Failure failure, Task<string> token)
        {
            var (hadRefreshed, nodes) = (hasRefreshed, transport.Endpoints.Length);
            hasRefreshed = failure.Retry == "new_credential";
            if (hasRefreshed) return transport.Credential.Discard(token) && !hadRefreshed ? 0 : (double?)null;
            if (failure.Retry == "never") return null;
            if (failure.Retry != "same_node") transport.MoveOn(endpoint);
            if (failure.Retry == "other_region") return refusing.Add(endpoint) && refusing.Count == nodes ? (double?)null : 0;
            // As after a restore into new nodes at the old addresses.
            if (failure.Metadata.ContainsKey("cluster_id") && foreign.Add(endpoint) && foreign.Count == nodes) (transport.Cluster, transport.Format) = (null, 0);
            if (failure.Code == "deadline_exceeded" || failure.Reason == Reasons.Incomplete) timeouts += 1;
            // Each node gets one attempt before anything is waited for.
            if (++failures < nodes && failure.Retry == "other_node") return 0;
            var backoffMs = Math.Min(PauseMsMin * Math.Pow(2, failures - 1), PauseMsMax);
            return Math.Max(failure.RetryAfterMs, backoffMs * (0.5 + new Random().NextDouble() / 2));
        }
    }
}
