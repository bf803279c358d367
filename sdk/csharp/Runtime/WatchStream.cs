// A watch that resumes at another node when its stream breaks.
#nullable enable
using System;
using System.Buffers.Binary;
using System.Collections.Generic;
using System.Diagnostics;
using System.IO;
using System.Linq;
using System.Net.Http;
using System.Runtime.CompilerServices;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>One call of Watch.</summary>
    internal sealed class WatchStream : IDisposable
    {
        public const string Path = "/anchorhold.v1.WatchService/Watch";
        // The time between progress marks. A request asks for it, and a node that follows repeats it.
        public const string ProgressHeader = "anchorhold-progress-ms";
        // Behind a balancer: the time to ask for, and how late a mark may be.
        public const int ProgressMs = 1000;
        private const int ProgressLateMs = 1500;
        private const int ProgressMsUsual = 5000;
        // Silence after which a stream counts as broken.
        private const int SilenceMsMax = 15_000;
        // Two streams that break within this time are one problem.
        private const int RepeatMs = 30_000;
        private const int ReopenPauseMs = 250;
        // Flags, and a length in four bytes. Source: the Connect protocol, "Enveloped-Message".
        private const int HeaderBytes = 5;
        private const int EndOfStream = 2;
        private const int MessageBytesMax = 64 << 20;

        private readonly HttpResponseMessage response;
        private readonly string endpoint;
        private readonly Transport transport;
        private readonly int progressMs;
        private Stream? content;
        // A node sends no progress marks while it reads a page of the existing anchors.
        private bool isListing = true;

        private WatchStream(Transport transport, HttpResponseMessage response, string endpoint)
        {
            (this.transport, this.response, this.endpoint) = (transport, response, endpoint);
            progressMs = response.Headers.TryGetValues(ProgressHeader, out var named) && ushort.TryParse(named.First(), out var ms) ? ms : ProgressMsUsual;
        }

        private int SilenceMs => transport.Redials && !isListing ? (int)Math.Min(progressMs + ProgressLateMs + transport.UploadMs, SilenceMsMax) : SilenceMsMax;

        /// <summary>The timeout is for opening a stream, in place of the client's. The callback is called before the watch resumes.</summary>
        public static async IAsyncEnumerable<WatchResponse> FollowAsync(
            Transport transport, WatchRequest given, TimeSpan? timeout, Action<AnchorholdException>? onBreak,
            [EnumeratorCancellation] CancellationToken cancel)
        {
            var (request, sinceBreak, lastReason) = (Json.Copy(given), new Stopwatch(), "");
            using var ended = CancellationTokenSource.CreateLinkedTokenSource(cancel, transport.Closed);
            while (true)
            {
                var (stream, next) = await OpenAsync(transport, request, timeout, isMirror: onBreak != null, cancel).ConfigureAwait(false);
                AnchorholdException? error = null;
                using (stream)
                {
                    while (error == null)
                    {
                        if (next.ResumeToken.Length > 0) request.ResumeToken = next.ResumeToken;
                        yield return next;
                        try
                        {
                            next = await stream.NextAsync(ended.Token).ConfigureAwait(false);
                        }
                        catch (AnchorholdException failed) when (failed.Failure.Retry != "never")
                        {
                            error = failed;
                        }
                        catch (Exception cause) when (Attempts.IsBreak(cause))
                        {
                            cancel.ThrowIfCancellationRequested();
                            error = AnchorholdException.Unanswered("unavailable", $"the watch at {stream.endpoint} broke", cause);
                        }
                    }
                }
                var isRepeated = sinceBreak.IsRunning && sinceBreak.ElapsedMilliseconds < RepeatMs;
                // Two nodes in a row cannot serve it, as when a shard has lost its majority.
                if (isRepeated && error.Failure.Retry == "any_node" && error.Reason == lastReason) throw error;
                lastReason = error.Reason;
                sinceBreak.Restart();
                onBreak?.Invoke(error);
                if (error.Failure.Retry != "new_credential") transport.MoveOn(stream.endpoint);
                if (isRepeated) await Task.Delay(ReopenPauseMs, cancel).ConfigureAwait(false);
            }
        }

        public void Dispose()
        {
            content?.Dispose();
            response.Dispose();
        }

        private static Task<(WatchStream, WatchResponse)> OpenAsync(
            Transport transport, WatchRequest request, TimeSpan? timeout, bool isMirror, CancellationToken cancel)
        {
            var message = Json.Write(request);
            var body = new byte[HeaderBytes + message.Length];
            BinaryPrimitives.WriteInt32BigEndian(body.AsSpan(1), message.Length);
            message.CopyTo(body, HeaderBytes);
            return new Attempts(transport, Path, body, timeout: timeout) { FetchesTokenOnce = isMirror }.RunAsync(async (response, endpoint, attempt) =>
            {
                var stream = new WatchStream(transport, response, endpoint);
                try
                {
                    return (stream, await stream.NextAsync(attempt).ConfigureAwait(false));
                }
                catch
                {
                    stream.Dispose();
                    throw;
                }
            }, cancel);
        }

        private async Task<WatchResponse> NextAsync(CancellationToken cancel)
        {
            var header = await ReadAsync(HeaderBytes, cancel).ConfigureAwait(false);
            var length = BinaryPrimitives.ReadUInt32BigEndian(header.AsSpan(1));
            if (length > MessageBytesMax) throw new IOException("the response is not a Connect stream");
            var message = await ReadAsync((int)length, cancel).ConfigureAwait(false);
            if ((header[0] & EndOfStream) == 0)
            {
                var next = Json.Read<WatchResponse>(message);
                isListing = next.ExistingPending;
                return next;
            }
            if (Json.Read<End>(message).Error is { } failure) throw new AnchorholdException(failure);
            throw new IOException("the stream has ended");
        }

        private async Task<byte[]> ReadAsync(int length, CancellationToken cancel)
        {
            using var silence = CancellationTokenSource.CreateLinkedTokenSource(cancel);
            // Mono does not cancel a read that has begun.
            using var closing = silence.Token.Register(Dispose);
            var stream = content ??= await response.Content.ReadAsStreamAsync().ConfigureAwait(false);
            var bytes = new byte[length];
            for (var filled = 0; filled < length;)
            {
                silence.CancelAfter(SilenceMs);
                var count = await stream.ReadAsync(bytes.AsMemory(filled), silence.Token).ConfigureAwait(false);
                filled += count > 0 ? count : throw new IOException("the stream has ended");
            }
            return bytes;
        }

        private sealed class End
        {
            [Preserve] public Failure? Error { get; set; }
        }
    }
}
