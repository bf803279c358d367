// Hosting: build a map, create the anchor, give it the map.
//
// No anchor without a map may remain. The anchor is created with a near expiry, which the last step
// removes: so it also goes if the app is killed, or if its token may not delete.
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>The result of <see cref="AnchorholdClient.HostAsync"/>.</summary>
    public sealed class Hosted
    {
        internal Hosted(Anchor anchor, MapSummary summary) => (Anchor, Summary) = (anchor, summary);

        /// <summary>The anchor as stored.</summary>
        public Anchor Anchor { get; }

        /// <summary>How good the map is. Show its warnings to the user.</summary>
        public MapSummary Summary { get; }
    }

    internal static class Hosting
    {
        // How long an anchor whose hosting was not finished stays.
        private static readonly TimeSpan Unfinished = TimeSpan.FromMinutes(15);
        private static readonly TimeSpan Cleanup = TimeSpan.FromSeconds(5);

        public static async Task<Hosted> HostAsync(
            AnchorholdClient client, IEnumerable<Frame> frames, UnityPose at, Anchor given, CancellationToken cancel)
        {
            var anchor = Json.Copy(given);
            var request = new BuildMapRequest { Frames = frames.Select(Axes.ToApi).ToList(), TrackingFromAnchor = Axes.ToApi(at) };
            var built = await client.CallAsync(Methods.BuildMap, request, cancel).ConfigureAwait(false);
            cancel.ThrowIfCancellationRequested();
            var summary = built.Summary ?? new MapSummary();
            if (summary.Gravity != null && anchor.Pose?.Geo is { } geo) geo.Orientation ??= Axes.Upright(summary.Gravity);
            if (summary.Gravity != null && anchor.Pose?.Local is { } local) local.Orientation ??= Axes.Upright(summary.Gravity);
            var id = (await CreateUnfinishedAsync(client, anchor).ConfigureAwait(false)).Id;
            try
            {
                var map = new SetFeatureMapRequest { Id = id, FeatureMap = built.FeatureMap };
                await client.CallAsync(Methods.SetFeatureMap, map, cancel).ConfigureAwait(false);
                var (change, paths) = (new Anchor { Id = id, ExpireTime = anchor.ExpireTime }, new[] { "expire_time" });
                return new Hosted(await client.UpdateAnchorAsync(change, paths, cancel: cancel).ConfigureAwait(false), summary);
            }
            catch (Exception error)
            {
                using var cleanup = new CancellationTokenSource(Cleanup);
                try
                {
                    await client.DeleteAnchorAsync(id, cancel: cleanup.Token).ConfigureAwait(false);
                }
                catch (Exception failed) when (failed is AnchorholdException or OperationCanceledException)
                {
                    if (error is AnchorholdException refused) refused.Failure.Metadata["anchor_id"] = id;
                }
                throw;
            }
        }

        /// <summary>Never canceled: only its answer names the anchor.</summary>
        private static async Task<Anchor> CreateUnfinishedAsync(AnchorholdClient client, Anchor anchor)
        {
            var (unfinished, soon) = (Json.Copy(anchor), DateTimeOffset.UtcNow + Unfinished);
            // A contributor could not bring the expiry forward again.
            unfinished.ExpireTime = anchor.ExpireTime < soon ? anchor.ExpireTime : soon;
            try
            {
                return await client.CreateAnchorAsync(unfinished).ConfigureAwait(false);
            }
            catch (AnchorholdException error) when (error.Reason == Reasons.AlreadyExpired)
            {
                // The device's clock is far behind.
                return await client.CreateAnchorAsync(anchor).ConfigureAwait(false);
            }
        }
    }
}
