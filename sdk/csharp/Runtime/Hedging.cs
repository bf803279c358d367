// Sends copies of a request that gets no response, for an address that may stand for many nodes.
//
// A balancer hands each connection to one node, and may go on choosing a frozen one. Over HTTP/1.1 each copy
// takes another connection. Earlier ones stay open until one is answered, so a slow link loses nothing.
#nullable enable
using System;
using System.Collections.Concurrent;
using System.Diagnostics;
using System.Net.Http;
using System.Threading;
using System.Threading.Tasks;

namespace Anchorhold
{
    internal sealed class Hedging
    {
        // Copies in one attempt, at most.
        private const int CopiesMax = 4;
        private const double DelayMsMin = 1000;
        // A response is late after so many times the usual. Slow nodes must not get everything twice.
        private const double LateFactor = 3;
        // The share of a response's time in the mean. Source: RFC 6298, section 2.
        private const double MeanShare = 0.125;

        // The mean time of responses, by path.
        private readonly ConcurrentDictionary<string, double> usualMs = new();

        public delegate Task<HttpResponseMessage> Post(bool isCopy, CancellationToken cancel);

        /// <summary>The time after which a response is late.</summary>
        public double LateMs(string path) => Math.Max(DelayMsMin, LateFactor * usualMs.GetOrAdd(path, 0));

        /// <summary>Ends with the first response, and cancels the other requests. The delay is before the first copy, the gap between later ones.</summary>
        public async Task<HttpResponseMessage> RaceAsync(string path, double delayMs, double gapMs, Func<bool> isUploading, Post post, CancellationToken cancel)
        {
            var first = new TaskCompletionSource<HttpResponseMessage>(TaskCreationOptions.RunContinuationsAsynchronously);
            using var over = CancellationTokenSource.CreateLinkedTokenSource(cancel);
            try
            {
                for (var copies = 0; copies <= CopiesMax && !first.Task.IsCompleted; copies++)
                {
                    cancel.ThrowIfCancellationRequested();
                    _ = SendAsync(path, post, copies > 0, first, over.Token);
                    await Task.WhenAny(first.Task, Task.Delay((int)(copies == 0 ? delayMs : gapMs), over.Token)).ConfigureAwait(false);
                    // A copy would take bandwidth from a body that still advances.
                    while (!first.Task.IsCompleted && !cancel.IsCancellationRequested && isUploading())
                    {
                        await Task.WhenAny(first.Task, Task.Delay((int)gapMs, over.Token)).ConfigureAwait(false);
                    }
                }
                return await first.Task.ConfigureAwait(false);
            }
            finally
            {
                first.TrySetCanceled(cancel);
                over.Cancel();
            }
        }

        /// <summary>A copy that finds no node or no capacity says nothing about the original.</summary>
        private static bool EndsAttempt(Exception error) =>
            error is AnchorholdException it && (it.Failure.Retry == "never" || (it.Reason.Length > 0 && it.Code != "resource_exhausted"));

        private async Task SendAsync(string path, Post post, bool isCopy, TaskCompletionSource<HttpResponseMessage> first, CancellationToken over)
        {
            var running = Stopwatch.StartNew();
            try
            {
                HttpResponseMessage response;
                // Unlinked before the race ends, which must not cancel the winner's body.
                using (var own = CancellationTokenSource.CreateLinkedTokenSource(over)) response = await post(isCopy, own.Token).ConfigureAwait(false);
                var before = usualMs.GetOrAdd(path, 0);
                usualMs[path] = before + MeanShare * (running.ElapsedMilliseconds - before);
                if (!first.TrySetResult(response)) response.Dispose();
            }
            catch (Exception error)
            {
                if (!isCopy || EndsAttempt(error)) first.TrySetException(error);
            }
        }
    }
}
