#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>
    /// A local copy of the matching anchors, which catches up after any time offline. Any thread may read it. Make one with
    /// <see cref="AnchorholdClient.CreateMirror"/>.
    /// </summary>
    public sealed class AnchorMirror : IDisposable
    {
        private const double PauseMsMin = 250;
        private const double PauseMsMax = 10_000;
        // Time to open a stream. With more, attempts would grow long, and notice late that the network is back.
        private static readonly TimeSpan OpenMax = TimeSpan.FromSeconds(15);

        private readonly Transport transport;
        private readonly WatchRequest request;
        private readonly Func<CancellationToken, Task<bool>> canCatchUp;
        private readonly Action<AnchorMirror>? onChange;
        private readonly SynchronizationContext context = SynchronizationContext.Current ?? new SynchronizationContext();
        // Not disposed: it has no timer, and the loop may still use it.
        private readonly CancellationTokenSource closing = new();
        private readonly object gate = new();
        private Dictionary<string, Anchor> contents = new();
        // A listing that replaces the contents once it is complete.
        private Dictionary<string, Anchor>? listing = new();
        private Dictionary<string, Anchor>? snapshot;

        internal AnchorMirror(Transport transport, WatchRequest given, Func<CancellationToken, Task<bool>> canCatchUp, Action<AnchorMirror>? onChange)
        {
            (this.transport, request, this.canCatchUp, this.onChange) = (transport, Json.Copy(given), canCatchUp, onChange);
            Relist();
            _ = Task.Run(RunAsync);
        }

        /// <summary>A copy, by id. While the mirror is not live, they are as it saw them last.</summary>
        public IReadOnlyDictionary<string, Anchor> Anchors
        {
            get
            {
                lock (gate) return snapshot ??= new Dictionary<string, Anchor>(contents);
            }
        }

        /// <summary>Whether <see cref="Anchors"/> is complete and follows the changes. A silent network is noticed after 15 s.</summary>
        public bool Live { get; private set; }

        /// <summary>Whether it has ended: by Dispose, with its client, or by an <see cref="Error"/> that no retry can fix.</summary>
        public bool Closed { get; private set; }

        /// <summary>Why it is not live, if that is known.</summary>
        public Exception? Error { get; private set; }

        /// <summary>Ends it. The callback is not called again.</summary>
        public void Dispose()
        {
            lock (gate) (Live, Closed) = (false, true);
            closing.Cancel();
        }

        private async Task RunAsync()
        {
            var timeout = transport.Timeout < OpenMax ? transport.Timeout : OpenMax;
            for (var pauseMs = PauseMsMin; !Closed; pauseMs = Math.Min(2 * pauseMs, PauseMsMax))
            {
                try
                {
                    await foreach (var response in WatchStream.FollowAsync(transport, request, timeout, Interrupt, closing.Token).ConfigureAwait(false))
                    {
                        if (response.Listed != null && !response.Listed.Unchanged.All((listing ?? contents).ContainsKey))
                        {
                            // The credential sees more than the one that built the copy.
                            Relist();
                            break;
                        }
                        Apply(response);
                        if (Live) pauseMs = PauseMsMin;
                    }
                }
                catch (AnchorholdException error) when (IsChangesLost(error) || transport.MayRecover(error))
                {
                    Interrupt(error);
                    // Only after a gap: with it, each resume reads from every shard.
                    if (IsGap(error) && !request.CatchUp && await CanCatchUpAsync().ConfigureAwait(false)) request.CatchUp = true;
                    else if (IsChangesLost(error)) Relist();
                    var pause = TimeSpan.FromMilliseconds(pauseMs * (0.5 + new Random().NextDouble() / 2));
                    await Task.WhenAny(Task.Delay(pause, closing.Token)).ConfigureAwait(false);
                }
                catch (Exception error)
                {
                    End(error);
                }
            }
        }

        private static bool IsGap(AnchorholdException error) => error.Reason is Reasons.ResumeTokenExpired or Reasons.WatchFellBehind;

        private static bool IsChangesLost(AnchorholdException error) =>
            IsGap(error) || error.Reason is Reasons.ResumeTokenLost or Reasons.ResumeTokenInvalid or Reasons.NotFinalized;

        private async Task<bool> CanCatchUpAsync()
        {
            try
            {
                return await canCatchUp(closing.Token).ConfigureAwait(false);
            }
            catch (Exception)
            {
                // A proxy may refuse the call. Any other cause shows when the listing begins.
                return false;
            }
        }

        private void Relist() => (listing, request.IncludeExisting, request.ResumeToken, request.CatchUp) = (new(), true, "", false);

        private void Apply(WatchResponse response)
        {
            lock (gate)
            {
                var anchors = listing ?? contents;
                if (response.Listed is { } listed)
                {
                    var inRange = anchors.Keys.Where(id => string.CompareOrdinal(listed.Start, id) <= 0 && string.CompareOrdinal(id, listed.End) < 0);
                    foreach (var id in inRange.Except(listed.Unchanged).ToList()) anchors.Remove(id);
                }
                foreach (var change in response.Events)
                {
                    if (change.Anchor == null) continue;
                    if (change.Type is WatchEventType.Deleted or WatchEventType.Expired or WatchEventType.Left) anchors.Remove(change.Anchor.Id);
                    else anchors[change.Anchor.Id] = change.Anchor;
                }
                if (response.ResumeToken.Length > 0) request.ResumeToken = response.ResumeToken;
                if (Closed || (response.ExistingPending ? !Live : Live && response.Events.Count == 0)) return;
                (contents, listing, snapshot, Error, Live) = (anchors, null, null, null, !response.ExistingPending);
            }
            Notify();
        }

        private void Interrupt(AnchorholdException error)
        {
            var isNews = Live || Error == null;
            lock (gate) (Error, Live) = (error, false);
            if (isNews) Notify();
        }

        private void End(Exception error)
        {
            var isAsked = closing.IsCancellationRequested || transport.Closed.IsCancellationRequested;
            lock (gate) (Error, Live, Closed) = (isAsked ? null : error, false, true);
            if (!isAsked) Notify();
        }

        private void Notify()
        {
            if (onChange == null) return;
            context.Post(_ =>
            {
                if (!closing.IsCancellationRequested) onChange(this);
            }, null);
        }
    }
}
