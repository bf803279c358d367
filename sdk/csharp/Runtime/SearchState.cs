// What a resolver carries from one response to the next request, and what it tells the user meanwhile.
#nullable enable
using System;
using System.Linq;
using System.Threading.Tasks;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>What the user can do so that an anchor is found.</summary>
    public enum ResolverHint
    {
        /// <summary>Nothing is recognized yet: turn slowly, and walk on.</summary>
        LookAround,

        /// <summary>A little of the place is recognized: move towards what is in view.</summary>
        MoveCloser,

        /// <summary>What is recognized is flat, small or ambiguous: step aside, and show more of the room.</summary>
        MoveSideways,

        /// <summary>The resolver has all its ids that exist on its floor or, by position or radio, an anchor.</summary>
        Done,

        /// <summary>An anchor with a floor is recognized, but like floors look the same: ask the user, and call <see cref="Resolver.SetFloor"/>.</summary>
        ChooseFloor,
    }

    /// <summary>It is replaced at a reset, a refresh by the app and a jump, so a call in flight writes to the old one.</summary>
    internal sealed class SearchState
    {
        // With this many inliers, a miss is near.
        public const int NearMissInliers = 10;
        // If a response has no hint, progress is its inliers as a share of this, up to the maximum.
        private const double EstimateInliers = 40, EstimateMax = 0.9;

        private byte[] evidence = Array.Empty<byte>();

        public double Progress { get; private set; }
        public ResolverHint Hint { get; private set; }

        /// <summary>Makes a call with the evidence of the last response, and keeps that of this one. Evidence that is refused fails only one call.</summary>
        public async Task<LocalizeResponse> ExchangeAsync(Func<byte[], Task<LocalizeResponse>> call)
        {
            var sent = evidence;
            evidence = Array.Empty<byte>();
            var response = await call(sent).ConfigureAwait(false);
            evidence = response.Evidence;
            return response;
        }

        /// <summary>Takes progress and hint from the response to a search.</summary>
        public void Advise(LocalizeResponse response) => (Hint, Progress) = response.Hint switch
        {
            ResolveHint.LookAround => (ResolverHint.LookAround, response.Progress),
            ResolveHint.MoveCloser => (ResolverHint.MoveCloser, response.Progress),
            ResolveHint.MoveSideways => (ResolverHint.MoveSideways, response.Progress),
            _ => Estimate(response),
        };

        /// <summary>For frames that cannot add evidence.</summary>
        private static (ResolverHint, double) Estimate(LocalizeResponse response)
        {
            static double Share(double inliers) => Math.Min(inliers / EstimateInliers, EstimateMax);
            var untrusted = response.Anchors.FindAll(it => !Found.IsSure(it));
            if (untrusted.Count > 0) return (ResolverHint.MoveSideways, Share(untrusted.Max(it => (double)it.Inliers)));
            var missed = response.Misses.Select(it => (double)it.Inliers).DefaultIfEmpty().Max();
            return missed >= NearMissInliers ? (ResolverHint.MoveCloser, Share(missed)) : (ResolverHint.LookAround, 0);
        }
    }
}
