#nullable enable
using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Linq;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>An anchor that was found.</summary>
    public sealed class Resolved
    {
        internal Resolved(Anchor anchor, UnityPose pose, int inliers) => (Anchor, Pose, Inliers) = (anchor, pose, inliers);

        /// <summary>The anchor as stored.</summary>
        public Anchor Anchor { get; }

        /// <summary>Where to draw it, in the space of the frames.</summary>
        public UnityPose Pose { get; }

        /// <summary>The keypoints that agree with the pose.</summary>
        public int Inliers { get; }
    }

    /// <summary>Finds anchors in the frames of one AR session. Make one with <see cref="AnchorholdClient.CreateResolver"/>.</summary>
    public sealed class Resolver
    {
        // A frame is sent if the camera has moved or turned this much since the last one, or after this time.
        private const double KeyframeM = 0.1;
        private const double KeyframeRad = 10 * Math.PI / 180;
        private const int KeyframeMs = 2000;
        // Results that are kept of each anchor. Older ones go, so that the pose follows the tracker's drift.
        private const int ResultsKept = 5;

        private readonly AnchorholdClient client;
        private readonly LocalizeRequest query;
        private readonly object gate = new();
        private readonly Dictionary<string, Queue<Resolved>> results = new();
        private readonly Stopwatch sinceSent = new();
        private UnityPose lastSent;
        private bool isBusy;

        internal Resolver(AnchorholdClient client, LocalizeRequest query) => (this.client, this.query) = (client, Json.Copy(query));

        /// <summary>Of each anchor found so far, the best of its last five trusted results.</summary>
        public IReadOnlyList<Resolved> Anchors { get; private set; } = Array.Empty<Resolved>();

        /// <summary>Why the last frame that was sent showed no other anchor.</summary>
        public IReadOnlyList<LocalizeMiss> Misses { get; private set; } = Array.Empty<LocalizeMiss>();

        /// <summary>Whether <see cref="AddAsync"/> would send a frame with this pose. Ask before acquiring the image.</summary>
        public bool Wants(UnityPose pose)
        {
            lock (gate)
            {
                if (isBusy) return false;
                return !sinceSent.IsRunning || sinceSent.ElapsedMilliseconds >= KeyframeMs
                    || (pose.Position - lastSent.Position).Length() >= KeyframeM
                    || Math.Abs(System.Numerics.Quaternion.Dot(pose.Rotation, lastSent.Rotation)) <= Math.Cos(KeyframeRad / 2);
            }
        }

        /// <summary>Localizes the frame if <see cref="Wants"/> says so, and returns <see cref="Anchors"/>. The pixels are copied at once.</summary>
        public async Task<IReadOnlyList<Resolved>> AddAsync(Frame frame, CancellationToken cancel = default)
        {
            lock (gate)
            {
                if (!Wants(frame.Pose)) return Anchors;
                isBusy = true;
            }
            try
            {
                query.Observation = Axes.ToApi(frame);
                Keep(await client.CallAsync(Methods.Localize, query, cancel).ConfigureAwait(false));
                lastSent = frame.Pose;
                sinceSent.Restart();
                return Anchors;
            }
            finally
            {
                lock (gate) isBusy = false;
            }
        }

        private void Keep(LocalizeResponse response)
        {
            foreach (var found in response.Anchors)
            {
                if (!found.Trusted || found.Anchor == null || found.TrackingFromAnchor == null) continue;
                if (!results.TryGetValue(found.Anchor.Id, out var last)) results[found.Anchor.Id] = last = new Queue<Resolved>();
                last.Enqueue(new Resolved(found.Anchor, Axes.ToUnity(found.TrackingFromAnchor), found.InlierKeypoints.Count));
                if (last.Count > ResultsKept) last.Dequeue();
            }
            Anchors = results.Values.Select(last => last.Aggregate((best, next) => next.Inliers >= best.Inliers ? next : best)).ToList();
            Misses = response.Misses;
        }
    }
}
