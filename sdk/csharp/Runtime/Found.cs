// What a resolver has found. Linked anchors are placed from their links, so they move with their neighbor.
// An anchor whose floor is not named yet has a track like any other, but is not shown and places nothing.
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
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

    /// <summary>An anchor that is placed by a link from or to one that was found.</summary>
    public sealed class Linked
    {
        internal Linked(Anchor anchor, UnityPose pose, string viaAnchorId) => (Anchor, Pose, ViaAnchorId) = (anchor, pose, viaAnchorId);

        /// <summary>The anchor as stored.</summary>
        public Anchor Anchor { get; }

        /// <summary>Where to draw it, in the space of the frames.</summary>
        public UnityPose Pose { get; }

        /// <summary>The anchor that was found. Of several, the nearest of those that were seen last.</summary>
        public string ViaAnchorId { get; }
    }

    /// <summary>Its lists are replaced and never changed, so they may be read without the resolver's lock.</summary>
    internal sealed class Found
    {
        // An untrusted pose with this many inliers shows that the anchor is close.
        private const int SightedInliersMin = 25;
        // A first pose with fewer inliers may be several percent off.
        private const int StrongInliersMin = 100;

        // The ids that have had such a pose.
        private readonly HashSet<string> sighted = new();
        // The latest state of the tracks' anchors and of their neighbors, by id.
        private readonly Dictionary<string, Anchor> latest = new();
        // Anchors: the freshest first, and of those the nearest.
        private IReadOnlyList<Resolved> ranked = Array.Empty<Resolved>();
        private long frames;
        // Whether a track's anchor has a floor.
        private bool hasFloors;

        public Found(FloorState floor) => Floor = floor;

        public FloorState Floor { get; }
        /// <summary>Whether a pose waits for the user's floor.</summary>
        public bool NeedsFloor { get; private set; }
        /// <summary>Only under the resolver's lock.</summary>
        public Dictionary<string, Track> Tracks { get; } = new();
        public IReadOnlyList<Resolved> Anchors { get; private set; } = Array.Empty<Resolved>();
        public IReadOnlyList<Linked> Linked { get; private set; } = Array.Empty<Linked>();

        public UnityPose? PoseOf(Anchor anchor) => Anchors.FirstOrDefault(it => it.Anchor.Id == anchor.Id)?.Pose ?? Place(anchor, ranked)?.Pose;

        public UnityPose? SpacePose(uint space) => ranked.FirstOrDefault(it => it.Anchor.Pose?.Local?.Space == space) is { } via
            ? Linking.Compose(via.Pose, Linking.Inverse(Linking.InSpace(via.Anchor.Pose!.Local!)))
            : (UnityPose?)null;

        /// <summary>Whether a pose is trusted, or would be on its anchor's floor.</summary>
        public static bool IsSure(LocalizedAnchor found) => found.Trusted || found.NeedsFloor;

        /// <summary>Names the floor, or none. Only a first name keeps the poses of its anchors: after another name, they may have been seen on another floor.</summary>
        public void SetFloor(string? name)
        {
            var before = Floor.Name;
            Floor.Name = name;
            if (name != before) DropFloors(ofAll: before != null);
        }

        /// <summary>
        /// Follows the camera. After a climb it forgets the floor and the anchors that have one, and returns true. It is waiting while a
        /// frame is in flight, whose result may have a floor.
        /// </summary>
        public bool MoveTo(float heightM, bool isWaiting)
        {
            var (hasClimbed, matters) = (Floor.Climbs(heightM), isWaiting || Floor.Name != null || hasFloors);
            if (hasClimbed && matters)
            {
                Floor.Name = null;
                DropFloors(ofAll: true);
            }
            if (hasClimbed || !matters)
            {
                Floor.RestartClimb();
                Floor.Climbs(heightM);
            }
            return hasClimbed && matters;
        }

        /// <summary>Stores the trusted results and the linked anchors of a frame that was taken at this pose.</summary>
        public Outcome Keep(LocalizeResponse response, UnityPose camera)
        {
            var (frame, outcome) = (++frames, default(Outcome));
            foreach (var anchor in AnchorsOf(response)) latest[anchor.Id] = anchor;
            foreach (var found in response.Anchors)
            {
                var isClose = found is { Trusted: false, NeedsFloor: false, Inliers: >= SightedInliersMin, Anchor: not null } && !Tracks.ContainsKey(found.Anchor.Id);
                outcome.HasSighted |= isClose && sighted.Add(found.Anchor!.Id);
                if (!IsSure(found) || found.Anchor == null || found.TrackingFromAnchor == null || Floor.Excludes(found.Anchor)) continue;
                var result = new Resolved(found.Anchor, Axes.ToUnity(found.TrackingFromAnchor), (int)found.Inliers);
                var distanceM = (result.Pose.Position - camera.Position).Length();
                var change = Tracks.TryGetValue(found.Anchor.Id, out var track) ? track.Add(result, frame, distanceM) : Change.Kept;
                if (track == null) (Tracks[found.Anchor.Id], outcome.HasAdded) = (new Track(result, frame, distanceM), true);
                outcome.HasTrusted = true;
                outcome.IsWeak |= track == null && result.Inliers < StrongInliersMin;
                outcome.HasJumped |= change == Change.Jumped;
                outcome.HasNewDoubt |= change == Change.Doubted;
            }
            foreach (var track in Tracks.Values) track.IsStale |= outcome.HasJumped && track.Frame < frame;
            Publish();
            return outcome;
        }

        /// <summary>The anchors of which the response does not tell whether they still exist.</summary>
        public List<string> IdsMissingFrom(LocalizeResponse response) => latest.Keys.Except(AnchorsOf(response).Select(it => it.Id)).ToList();

        /// <summary>Drops the anchors that are gone or outside the token's scope, and neighbors that have lost their link.</summary>
        public void Update(IEnumerable<BatchGetAnchorsResult> read)
        {
            foreach (var result in read)
            {
                if (result.Anchor != null) latest[result.Id] = result.Anchor;
                if (result.Error?.Reason is not (Reasons.AnchorNotFound or Reasons.OutsideScope)) continue;
                Tracks.Remove(result.Id);
                latest.Remove(result.Id);
            }
            var all = Tracks.Values.Select(Current).ToList();
            foreach (var id in latest.Keys.Except(Tracks.Keys).Where(id => Place(latest[id], all) == null).ToList()) latest.Remove(id);
            Publish();
        }

        private static IEnumerable<Anchor> AnchorsOf(LocalizeResponse response) =>
            response.Anchors.Where(IsSure).Select(it => it.Anchor).Concat(response.Linked.Concat(response.LinkedNeedingFloor).Select(it => it.Anchor)).OfType<Anchor>();

        /// <summary>Drops the tracks of all floors, or only those of other floors.</summary>
        private void DropFloors(bool ofAll)
        {
            foreach (var id in Tracks.Keys.Where(id => ofAll ? FloorState.HasFloor(latest[id]) : Floor.Excludes(latest[id])).ToList()) Tracks.Remove(id);
            Update(Array.Empty<BatchGetAnchorsResult>());
            if (!hasFloors) Floor.RestartClimb();
        }

        private Resolved Current(Track track) => new(latest[track.Drawn.Anchor.Id], track.Drawn.Pose, track.Drawn.Inliers);

        private void Publish()
        {
            var shown = Tracks.Where(it => Floor.Shows(latest[it.Key])).ToDictionary(it => it.Key, it => it.Value);
            (hasFloors, NeedsFloor) = (Tracks.Keys.Any(id => FloorState.HasFloor(latest[id])), Floor.Name == null && shown.Count < Tracks.Count);
            Anchors = shown.Values.Select(Current).ToList();
            ranked = shown.Values.OrderByDescending(it => it.Frame).ThenBy(it => it.DistanceM).Select(Current).ToList();
            Linked = latest.Values.Where(it => !shown.ContainsKey(it.Id)).Select(it => Place(it, ranked)).OfType<Linked>().ToList();
        }

        private static Linked? Place(Anchor anchor, IReadOnlyList<Resolved> ranked)
        {
            foreach (var via in ranked)
            {
                if (Linking.PoseByLink(anchor, via) is { } pose) return new Linked(anchor, pose, via.Anchor.Id);
            }
            return null;
        }
    }
}
