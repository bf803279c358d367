// Hosts anchors and extends their maps.
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>The result of hosting.</summary>
    public sealed class Hosted
    {
        internal Hosted(Anchor anchor, MapSummary summary) => (Anchor, Summary) = (anchor, summary);

        /// <summary>The anchor as stored.</summary>
        public Anchor Anchor { get; }

        /// <summary>How good the map is. Show its warnings to the user.</summary>
        public MapSummary Summary { get; }
    }

    /// <summary>What hosting is doing.</summary>
    public enum HostStage
    {
        /// <summary>It encodes the frames.</summary>
        Encoding,

        /// <summary>It uploads them, or a node builds the map. This is reported once.</summary>
        Sending,
    }

    /// <summary>How far hosting is.</summary>
    public sealed class HostProgress
    {
        internal HostProgress(HostStage stage, int frames, long bytes) => (Stage, Frames, Bytes) = (stage, frames, bytes);

        /// <summary>What it is doing.</summary>
        public HostStage Stage { get; }

        /// <summary>The frames that are encoded so far.</summary>
        public int Frames { get; }

        /// <summary>The size of their images, which is about that of the upload.</summary>
        public long Bytes { get; }
    }

    /// <summary>Options of hosting.</summary>
    public sealed class HostOptions
    {
        /// <summary>A UUID, only to repeat the call after an unknown outcome or a crash.</summary>
        public string? RequestId { get; set; }

        /// <summary>Is told how far hosting is.</summary>
        public IProgress<HostProgress>? Progress { get; set; }
    }

    internal static class Hosting
    {
        public static async Task<Hosted> HostAsync(
            AnchorholdClient client, IEnumerable<Frame> given, UnityPose at, Anchor wanted, Floor floor, HostOptions options, CancellationToken cancel)
        {
            var anchor = Floor.Tagged(wanted, floor);
            var frames = await EncodeAsync(client, given, options.Progress, cancel).ConfigureAwait(false);
            var request = new HostAnchorRequest { Anchor = anchor, Frames = frames, TrackingFromAnchor = Axes.ToApi(at), RequestId = options.RequestId ?? "" };
            var response = await client.CallAsync(Methods.HostAnchor, request, cancel).ConfigureAwait(false);
            return new Hosted(AnchorholdClient.Present(response.Anchor), response.Summary ?? new MapSummary());
        }

        public static async Task<Hosted> ExtendMapAsync(
            AnchorholdClient client, IEnumerable<Frame> given, UnityPose at, string id, IProgress<HostProgress>? progress, CancellationToken cancel)
        {
            if (string.IsNullOrEmpty(id)) throw new ArgumentException("name the anchor whose map is extended", nameof(id));
            var frames = await EncodeAsync(client, given, progress, cancel).ConfigureAwait(false);
            var build = new BuildMapRequest { Frames = frames, TrackingFromAnchor = Axes.ToApi(at), ExtendAnchorId = id };
            var built = await client.CallAsync(Methods.BuildMap, build, cancel).ConfigureAwait(false);
            return await StoreExtendedMapAsync(client, id, built, built.Etag, cancel).ConfigureAwait(false);
        }

        /// <summary>Replaces the map of an anchor that still has this etag.</summary>
        public static async Task<Hosted> StoreExtendedMapAsync(AnchorholdClient client, string id, BuildMapResponse built, string etag, CancellationToken cancel)
        {
            var summary = built.Summary ?? new MapSummary();
            var set = new SetFeatureMapRequest { Id = id, FeatureMap = built.FeatureMap, Etag = etag };
            (set.Landmarks, set.ViewArcDeg) = (summary.Landmarks, (uint)Math.Round(summary.ViewArcDeg));
            var stored = await client.CallAsync(Methods.SetFeatureMap, set, cancel).ConfigureAwait(false);
            return new Hosted(AnchorholdClient.Present(stored.Anchor), summary);
        }

        /// <summary>Copies the images at once, and encodes them.</summary>
        private static async Task<List<Observation>> EncodeAsync(
            AnchorholdClient client, IEnumerable<Frame> given, IProgress<HostProgress>? progress, CancellationToken cancel)
        {
            var (copies, frames, bytes) = (given.Select(it => it.CopyToSend()).ToList(), new List<Observation>(), 0L);
            foreach (var copy in copies)
            {
                progress?.Report(new HostProgress(HostStage.Encoding, frames.Count, bytes));
                frames.Add(await client.ObservationAsync(copy, cancel).ConfigureAwait(false));
                bytes += frames[^1].Pixels.Length + frames[^1].Jpeg.Length;
            }
            progress?.Report(new HostProgress(HostStage.Sending, frames.Count, bytes));
            return frames;
        }
    }
}
