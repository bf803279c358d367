// Decides which frames a resolver sends, what for, and when a large frame follows a small one.
//
// A pure state machine: Plan before a frame, Record after it. Times are seconds. The other SDKs have the same one under the
// same names, and docs/sdks.md states its rules.
//
// Invariant: once nothing has been found for 9 s, any minute has at most 30 frames and 10 large ones.
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;

namespace Anchorhold
{
    /// <summary>What the resolver has, and lacks.</summary>
    internal struct Needs
    {
        public bool HasAnchors;
        // Whether a search could add an anchor.
        public bool HasCandidates;
        // Whether a result contradicts the drawn pose.
        public bool HasDoubts;
    }

    /// <summary>What a frame is sent for. With neither a search nor a refresh, it confirms a contradiction.</summary>
    internal struct Plan
    {
        public double Time;
        public UnityPose Pose;
        // How often the app had asked for a frame.
        public int Asked;
        // It looks for the anchors that are not found.
        public bool IsSearch;
        // It corrects those that are.
        public bool IsRefresh;
        // A large frame follows any miss.
        public bool IsEager;
    }

    /// <summary>What a frame has given.</summary>
    internal struct Outcome
    {
        public bool HasTrusted, HasAdded;
        // The drawn pose of an anchor has followed a jump.
        public bool HasJumped;
        // An anchor that is not found has its first good pose, but an untrusted one: it may be in view next.
        public bool HasSighted;
        // A drawn pose is contradicted for the first time.
        public bool HasNewDoubt;
        // The node has left candidates out.
        public bool IsCut;
    }

    internal sealed class Schedule
    {
        // Right after progress, a frame is sent if the camera has moved or turned this much.
        private const double KeyframeM = 0.1, KeyframeDeg = 10;
        private const double RefreshM = 2;
        // The least pause between frames grows from 0 to its maximum between these times after progress.
        private const double PauseFromS = 1, EagerS = 9;
        private const double PauseSMax = 2;
        // Two poses that are this close show the same view.
        private const double ViewM = 0.5, ViewDeg = 15;
        private const int ViewsKept = 64;
        // A view that adds nothing is searched again after this many rest intervals at the latest.
        private const double IdleRests = 3;
        // Frames that are sent to settle a contradiction. The first does not wait.
        private const int Confirmations = 3;
        private const double ConfirmationPauseS = 0.5;
        // A miss earns one credit. A large frame follows once they are full, or after a near miss if they pay for it.
        private const int LargeCost = 4, LargeCreditMax = 12;

        private readonly double searchIntervalS, restIntervalS;
        private readonly bool isByIds;
        // The poses of the searches since the last progress.
        private readonly Queue<UnityPose> views = new();
        private double lastTime;
        // When a frame last added or moved an anchor, or the app asked for one.
        private double progressTime;
        private Plan? lastSearch, lastRefresh;
        private int asked, answered = -1, confirmationsLeft, largeCredit = LargeCreditMax - LargeCost;

        public Schedule(double searchIntervalS, double restIntervalS, bool isByIds) =>
            (this.searchIntervalS, this.restIntervalS, this.isByIds) = (searchIntervalS, restIntervalS, isByIds);

        public bool HasAdded { get; private set; }

        /// <summary>Has the next frame sent for everything, and starts the backoff anew.</summary>
        public void Ask() => asked++;

        /// <summary>Null if a frame at this time and pose is not sent.</summary>
        public Plan? Plan(double time, UnityPose pose, Needs needs)
        {
            Plan For(bool isSearch, bool isRefresh, bool isEager) =>
                new() { Time = time, Pose = pose, Asked = asked, IsSearch = isSearch, IsRefresh = isRefresh, IsEager = isEager };
            if (lastRefresh is not { } last || asked > answered) return For(true, true, true);
            var (waitedS, quietS) = (time - lastTime, lastTime - progressTime);
            var mayConfirm = confirmationsLeft == Confirmations || (confirmationsLeft > 0 && waitedS >= ConfirmationPauseS);
            if (needs.HasDoubts && mayConfirm) return For(false, false, true);
            var pauseS = PauseSMax * (quietS - PauseFromS) / (EagerS - PauseFromS);
            if (waitedS < Math.Min(Math.Min(pauseS, PauseSMax), Math.Min(searchIntervalS, restIntervalS))) return null;
            var eager = quietS < EagerS || searchIntervalS == 0;
            var refresh = time - last.Time >= restIntervalS || !IsNear(last.Pose, pose, RefreshM, double.PositiveInfinity);
            var search = (refresh && !needs.HasAnchors) || IsSearchDue(time, pose, needs, eager);
            return search || refresh ? For(search, refresh, search && eager) : (Plan?)null;
        }

        /// <summary>Whether a large frame follows the small one of this plan, which has missed.</summary>
        public bool TakeLarge(Plan plan, bool isNearMiss)
        {
            if (plan.IsEager) return true;
            var isPaid = ++largeCredit >= (isNearMiss ? LargeCost : LargeCreditMax);
            if (isPaid) largeCredit -= LargeCost;
            return isPaid;
        }

        public void Record(Plan plan, Outcome outcome)
        {
            if (outcome.HasAdded || outcome.HasJumped || outcome.HasSighted || plan.Asked > answered)
            {
                progressTime = plan.Time;
                views.Clear();
            }
            (lastTime, answered, HasAdded) = (plan.Time, plan.Asked, outcome.HasAdded);
            confirmationsLeft = outcome.HasNewDoubt ? Confirmations : Math.Max(confirmationsLeft - 1, 0);
            if (plan.IsRefresh) lastRefresh = plan;
            // An anchor that was found before has kept the others from a large frame.
            var isMasked = plan.IsRefresh && outcome.HasTrusted && !outcome.HasAdded;
            if (outcome.HasAdded && outcome.IsCut)
            {
                lastSearch = null;
            }
            else if (plan.IsSearch && !isMasked)
            {
                lastSearch = plan;
                views.Enqueue(plan.Pose);
                if (views.Count > ViewsKept) views.Dequeue();
            }
        }

        private static bool IsNear(UnityPose a, UnityPose b, double meters, double degrees) =>
            (a.Position - b.Position).Length() < meters && Linking.AngleDeg(a, b) < degrees;

        private bool IsSearchDue(double time, UnityPose pose, Needs needs, bool isEager)
        {
            if (lastSearch is not { } last) return needs.HasCandidates;
            var idleS = Math.Max(IdleRests * restIntervalS, searchIntervalS);
            // Somebody may host a new one.
            if (!needs.HasCandidates) return !isByIds && time - last.Time >= idleS;
            var takesKeyframes = isEager && (HasAdded || !needs.HasAnchors);
            if (takesKeyframes && !IsNear(last.Pose, pose, KeyframeM, KeyframeDeg)) return true;
            var tries = views.Count(view => IsNear(view, pose, ViewM, ViewDeg));
            return tries == 0 || time - last.Time >= Math.Min(searchIntervalS * Math.Pow(2, tries - 1), idleS);
        }
    }
}
