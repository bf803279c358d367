#nullable enable
using System;
using System.Collections.Generic;
using System.Diagnostics;
using System.Linq;
using System.Text.RegularExpressions;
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

    /// <summary>
    /// Finds anchors in the frames of one AR session. Make one with <see cref="AnchorholdClient.CreateResolver"/>.
    /// One frame may not get an answer for every anchor in view. The next ones then ask for the rest, until nothing is left
    /// out or a frame adds nothing. That ends a round, and the next frame asks for all again.
    /// </summary>
    public sealed class Resolver
    {
        // A frame is sent if the camera has moved or turned this much since the last one, or after this time.
        private const double KeyframeM = 0.1;
        private const double KeyframeRad = 10 * Math.PI / 180;
        private const int KeyframeMs = 2000;
        // Results that are kept of each anchor. Older ones go, so that the pose follows the tracker's drift.
        private const int ResultsKept = 5;
        // The most that a node accepts.
        private const int SkipIdsMax = 256;

        private readonly AnchorholdClient client;
        private readonly LocalizeRequest query;
        private readonly object gate = new();
        private readonly Dictionary<string, Queue<Resolved>> results = new();
        // The anchors that this round has found, by id.
        private readonly Dictionary<string, Anchor> round = new();
        // Stopped while the next frame is wanted whatever the motion.
        private readonly Stopwatch sinceSent = new();
        private UnityPose lastSent;
        private CancellationTokenSource? inFlight;
        // Whether to send SkipIds and OmitInliers. A node of 0.2.0 refuses them, and its results have no Inliers.
        private volatile bool usesNewFields;

        internal Resolver(AnchorholdClient client, LocalizeRequest query) => (this.client, this.query) = (client, Json.Copy(query));

        /// <summary>Of each anchor found so far, the best of its last five trusted results.</summary>
        public IReadOnlyList<Resolved> Anchors { get; private set; } = Array.Empty<Resolved>();

        /// <summary>Why the last frame that was sent showed no other anchor.</summary>
        public IReadOnlyList<LocalizeMiss> Misses { get; private set; } = Array.Empty<LocalizeMiss>();

        /// <summary>By anchor id: why a pose of the last frame was not trusted, and what the user can do.</summary>
        public IReadOnlyDictionary<string, string> Warnings { get; private set; } = new Dictionary<string, string>();

        /// <summary>Whether <see cref="AddAsync"/> would send a frame with this pose. Ask before acquiring the image.</summary>
        public bool Wants(UnityPose pose)
        {
            lock (gate)
            {
                if (inFlight != null) return false;
                return !sinceSent.IsRunning || sinceSent.ElapsedMilliseconds >= KeyframeMs
                    || (pose.Position - lastSent.Position).Length() >= KeyframeM
                    || Math.Abs(System.Numerics.Quaternion.Dot(pose.Rotation, lastSent.Rotation)) <= Math.Cos(KeyframeRad / 2);
            }
        }

        /// <summary>Localizes the frame if <see cref="Wants"/> says so, and returns <see cref="Anchors"/>. The pixels are copied at once.</summary>
        public async Task<IReadOnlyList<Resolved>> AddAsync(Frame frame, CancellationToken cancel = default)
        {
            LocalizeRequest request;
            CancellationTokenSource dropped;
            lock (gate)
            {
                if (!Wants(frame.Pose)) return Anchors;
                request = NextRequest();
                // Not disposed: Reset may cancel it after the call, and it has no timer.
                inFlight = dropped = new CancellationTokenSource();
            }
            try
            {
                request.Observation = Axes.ToApi(frame);
                request.Observation.Pixels = (byte[])request.Observation.Pixels.Clone();
                using var ended = CancellationTokenSource.CreateLinkedTokenSource(cancel, dropped.Token);
                var response = await LocalizeAsync(request, ended.Token).ConfigureAwait(false);
                lock (gate)
                {
                    if (inFlight == dropped) Accept(request, response, frame.Pose);
                }
            }
            catch (OperationCanceledException) when (dropped.IsCancellationRequested && !cancel.IsCancellationRequested)
            {
            }
            finally
            {
                lock (gate) inFlight = inFlight == dropped ? null : inFlight;
            }
            return Anchors;
        }

        /// <summary>Forgets all results, and drops the frame in flight. Call it when the AR session is reset or has lost tracking.</summary>
        public void Reset()
        {
            CancellationTokenSource? dropped;
            lock (gate)
            {
                (dropped, inFlight) = (inFlight, null);
                (Anchors, Misses) = (Array.Empty<Resolved>(), Array.Empty<LocalizeMiss>());
                Warnings = new Dictionary<string, string>();
                results.Clear();
                round.Clear();
                sinceSent.Reset();
            }
            dropped?.Cancel();
        }

        /// <summary>The query without the anchors that this round has found.</summary>
        private LocalizeRequest NextRequest()
        {
            var request = Json.Copy(query);
            request.Anchors?.Ids.RemoveAll(IsInRound);
            request.OmitInliers |= usesNewFields;
            if (usesNewFields && request.Anchors == null) request.SkipIds.AddRange(round.Keys);
            return request;
        }

        private bool IsInRound(string id) => round.ContainsKey(id.ToLowerInvariant()) || round.Values.Any(it => id == $"alias:{it.Alias}");

        private async Task<LocalizeResponse> LocalizeAsync(LocalizeRequest request, CancellationToken cancel)
        {
            try
            {
                return await client.CallAsync(Methods.Localize, request, cancel).ConfigureAwait(false);
            }
            catch (AnchorholdException error) when (usesNewFields && Regex.IsMatch(error.Message, "skipIds|omitInliers"))
            {
                // During an upgrade the call may have reached a node of 0.2.0.
                usesNewFields = false;
                (request.SkipIds, request.OmitInliers) = (query.SkipIds, query.OmitInliers);
                return await client.CallAsync(Methods.Localize, request, cancel).ConfigureAwait(false);
            }
        }

        private void Accept(LocalizeRequest request, LocalizeResponse response, UnityPose pose)
        {
            var (foundBefore, roundBefore) = (results.Count, round.Count);
            Keep(response);
            // By ids, a node of 0.2.0 does not say that it has left some out.
            var isCut = response.Truncated || response.Anchors.Count + response.Misses.Count < request.Anchors?.Ids.Count;
            var canAskForRest = query.Anchors == null ? query.SkipIds.Count + round.Count <= SkipIdsMax : !query.Anchors.Ids.All(IsInRound);
            var roundGoesOn = isCut && round.Count > roundBefore && canAskForRest;
            if (!roundGoesOn) round.Clear();
            lastSent = pose;
            if (roundGoesOn && results.Count > foundBefore) sinceSent.Reset();
            else sinceSent.Restart();
        }

        private void Keep(LocalizeResponse response)
        {
            var warnings = new Dictionary<string, string>();
            foreach (var found in response.Anchors)
            {
                if (!found.Trusted && found.Anchor != null) warnings[found.Anchor.Id] = found.Warning;
                if (found.Inliers > 0) usesNewFields = true;
                if (!found.Trusted || found.Anchor == null || found.TrackingFromAnchor == null) continue;
                round[found.Anchor.Id] = found.Anchor;
                if (!results.TryGetValue(found.Anchor.Id, out var last)) results[found.Anchor.Id] = last = new Queue<Resolved>();
                var inliers = Math.Max((int)found.Inliers, found.InlierKeypoints.Count);
                last.Enqueue(new Resolved(found.Anchor, Axes.ToUnity(found.TrackingFromAnchor), inliers));
                if (last.Count > ResultsKept) last.Dequeue();
            }
            Anchors = results.Values.Select(last => last.Aggregate((best, next) => next.Inliers >= best.Inliers ? next : best)).ToList();
            (Misses, Warnings) = (response.Misses, warnings);
        }
    }
}
