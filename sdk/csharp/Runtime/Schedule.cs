// Decides which frames a resolver sends, what for, and when a large frame follows a small one.
//
// A pure state machine: Plan before a frame, Record after it. Times are seconds. The other SDKs have the same one under the
// same names, and docs/reference/localization.md states its rules.
//
// Invariant: once nothing has been found for 9 s, any minute has at most one frame a second and 10 large ones, unless the
// camera moves faster than a person. `sdk/traces` specifies the rules for all SDKs.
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
        // What a miss earns. With the full cost, a large frame follows any miss.
        public int Credit;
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
        // The first pose of an anchor has few inliers.
        public bool IsWeak;
    }

    internal sealed class Schedule
    {
        // The camera is moving if it has moved or turned this much since the last search.
        private const double KeyframeM = 0.1, KeyframeDeg = 10;
        // The pause of a moving camera that searches: a second, less what the rounding of times may take.
        private const double MovingPauseS = 0.999;
        // So many frames after progress skip that pause.
        private const int ProgressFrames = 2;
        // A keyframe's motion in this time, 5 m or 500° a second, shows a recording that is replayed without its times. Then frames
        // skip the pause too: twice as many each time in a row, up to the maximum.
        private const double ReplayKeyframeS = 0.02;
        private const int ReplayFramesMax = 32;
        // The speed is measured over about this time.
        private const double ReplayWindowS = 0.1;
        private const double RefreshM = 2;
        // After a weak first pose, anchors are refreshed at this interval for this long.
        private const double SettlingIntervalS = 0.999, SettlingS = 5.5;
        // The least pause between other frames grows from 0 to its maximum between these times after progress.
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
        // A miss earns credits. A large frame follows once they are full, or after a near miss if they pay for it.
        private const int LargeCost = 8, LargeCreditMax = 24;
        // What a miss earns: usually, of a moving camera, and of one that moves in the 9 s after progress.
        private const int Credit = 2, MovingCredit = 1, EarlyMovingCredit = 3;
        // The longest pause after frames that have failed.
        private const double RetryPauseSMax = 30;

        private readonly double searchIntervalS, restIntervalS;
        private readonly bool isByIds;
        // The poses of the searches since the last progress.
        private readonly Queue<UnityPose> views = new();
        private double lastTime;
        // When a frame last added or moved an anchor, or the app asked for one.
        private double progressTime;
        // When a frame last gave a weak first pose.
        private double weakTime = double.NegativeInfinity;
        private Plan? lastSearch, lastRefresh;
        private int asked, answered = -1, confirmationsLeft, largeCredit = LargeCreditMax - LargeCost;
        // How many more frames skip the pause of a moving camera, and how many of them the last sign of a replay gave.
        private int freeFrames, replayFrames;
        // The time and pose of a frame since the last response. The speed from it excludes a request's time.
        private Plan? offered;
        // After a failure: the time before which no frame is sent, and the pause after the next failure.
        private double retryTime = double.NegativeInfinity, retryPauseS;

        public Schedule(double searchIntervalS, double restIntervalS, bool isByIds) =>
            (this.searchIntervalS, this.restIntervalS, this.isByIds) = (searchIntervalS, restIntervalS, isByIds);

        public bool HasAdded { get; private set; }

        /// <summary>Whether the last frame has failed.</summary>
        public bool IsFailing => retryPauseS > 0;

        /// <summary>Has the next frame sent for everything, and starts the backoff anew.</summary>
        public void Ask() => (asked, retryTime) = (asked + 1, double.NegativeInfinity);

        /// <summary>Notes that the frame of this plan has failed. By default the pauses are 0, 1, 3, 7, 15 and 30 s.</summary>
        public void Fail(Plan plan)
        {
            if (plan.Asked == asked) retryTime = plan.Time + retryPauseS;
            retryPauseS = Math.Min(2 * retryPauseS + searchIntervalS / 2, RetryPauseSMax);
        }

        /// <summary>Null if a frame at this time and pose is not sent.</summary>
        public Plan? Plan(double time, UnityPose pose, Needs needs)
        {
            Plan For(bool isSearch, bool isRefresh, int credit) =>
                new() { Time = time, Pose = pose, Asked = asked, IsSearch = isSearch, IsRefresh = isRefresh, Credit = credit };
            if (time < retryTime) return null;
            if (lastRefresh is not { } last || asked > answered) return For(true, true, LargeCost);
            var (waitedS, quietS) = (time - lastTime, lastTime - progressTime);
            var mayConfirm = confirmationsLeft == Confirmations || (confirmationsLeft > 0 && waitedS >= ConfirmationPauseS);
            if (needs.HasDoubts && mayConfirm) return For(false, false, LargeCost);
            var isMoving = needs.HasCandidates && lastSearch is { } searched && !IsNear(searched.Pose, pose, KeyframeM, KeyframeDeg);
            if (needs.HasCandidates) DetectReplay(time, pose);
            var movingPauseS = freeFrames > 0 ? 0 : MovingPauseS;
            var pauseS = isMoving ? movingPauseS : PauseSMax * (quietS - PauseFromS) / (EagerS - PauseFromS);
            if (waitedS < Math.Min(Math.Min(pauseS, PauseSMax), Math.Min(searchIntervalS, restIntervalS))) return null;
            var isSettling = time - weakTime < SettlingS && time - Math.Max(last.Time, weakTime) >= SettlingIntervalS;
            var refresh = isSettling || time - last.Time >= restIntervalS || !IsNear(last.Pose, pose, RefreshM, double.PositiveInfinity);
            var search = isMoving || (refresh && !needs.HasAnchors) || IsSearchDue(time, pose, needs);
            return search || refresh ? For(search, refresh, search ? SearchCredit(isMoving, quietS < EagerS) : Credit) : (Plan?)null;
        }

        /// <summary>Whether a large frame follows the small one of this plan, which has missed.</summary>
        public bool TakeLarge(Plan plan, bool isNearMiss)
        {
            if (plan.Credit == LargeCost) return true;
            largeCredit += plan.Credit;
            var isPaid = largeCredit >= (isNearMiss ? LargeCost : LargeCreditMax);
            if (isPaid) largeCredit -= LargeCost;
            return isPaid;
        }

        public void Record(Plan plan, Outcome outcome)
        {
            retryPauseS = 0;
            if (freeFrames == 0) replayFrames = 0;
            (freeFrames, offered) = (Math.Max(freeFrames - 1, 0), null);
            if (outcome.HasAdded || outcome.HasJumped || outcome.HasSighted || plan.Asked > answered)
            {
                progressTime = plan.Time;
                views.Clear();
                freeFrames = Math.Max(freeFrames, ProgressFrames);
            }
            (lastTime, answered, HasAdded) = (plan.Time, plan.Asked, outcome.HasAdded);
            confirmationsLeft = outcome.HasNewDoubt ? Confirmations : Math.Max(confirmationsLeft - 1, 0);
            if (outcome.IsWeak) weakTime = plan.Time;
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

        public static bool IsNear(UnityPose a, UnityPose b, double meters, double degrees) =>
            (a.Position - b.Position).Length() < meters && Linking.AngleDeg(a, b) < degrees;

        private void DetectReplay(double time, UnityPose pose)
        {
            bool IsFast(Plan? since)
            {
                if (since is not { } start) return false;
                var keyframes = Math.Max((time - start.Time) / ReplayKeyframeS, 1);
                return !IsNear(start.Pose, pose, keyframes * KeyframeM, keyframes * KeyframeDeg);
            }
            if (freeFrames == 0 && (IsFast(lastSearch) || IsFast(offered))) freeFrames = replayFrames = Math.Clamp(2 * replayFrames, 1, ReplayFramesMax);
            if (offered is not { } last || time - last.Time >= ReplayWindowS) offered = new Plan { Time = time, Pose = pose };
        }

        private int SearchCredit(bool isMoving, bool isEarly)
        {
            if (searchIntervalS == 0 || (isMoving && freeFrames > 0)) return LargeCost;
            if (isMoving) return isEarly ? EarlyMovingCredit : MovingCredit;
            return isEarly ? LargeCost : Credit;
        }

        private bool IsSearchDue(double time, UnityPose pose, Needs needs)
        {
            if (lastSearch is not { } last) return needs.HasCandidates;
            var idleS = Math.Max(IdleRests * restIntervalS, searchIntervalS);
            // Somebody may host a new one.
            if (!needs.HasCandidates) return !isByIds && time - last.Time >= idleS;
            var tries = views.Count(view => IsNear(view, pose, ViewM, ViewDeg));
            return tries == 0 || time - last.Time >= Math.Min(searchIntervalS * Math.Pow(2, tries - 1), idleS);
        }
    }
}
