// What the cluster can do, and the form in which a frame is sent to it.
#nullable enable
using System;
using System.Collections.Generic;
using System.Text.RegularExpressions;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold.Api;
using Newtonsoft.Json.Linq;

namespace Anchorhold
{
    /// <summary>Encodes 8-bit gray rows, the top one first, as a baseline JPEG. The quality is from 1 to 100. It runs on any thread.</summary>
    public delegate byte[] JpegEncoder(byte[] pixels, int width, int height, int quality);

    internal sealed class ServerInfo
    {
        [Preserve] public List<string> Features { get; set; } = new();

        /// <summary>Every node has HostAnchor, links and SkipIds.</summary>
        internal bool HasFormat4 => Features.Contains("format-4");

        /// <summary>Every node has FirstSearchOnly.</summary>
        internal bool HasFormat5 => Features.Contains("format-5");

        /// <summary>Every node has TimeS and Evidence.</summary>
        internal bool HasFormat6 => Features.Contains("format-6");

        /// <summary>Every node reads a quoted key in GroupBy.</summary>
        internal bool HasFormat9 => Features.Contains("format-9");

        /// <summary>Every node takes JPEG. Before format 4, the next call may reach a node of 0.2.0.</summary>
        internal bool TakesJpeg => HasFormat4 && Features.Contains("jpeg");
    }

    internal sealed class Cluster
    {
        private const int JpegQuality = 70;
        private static readonly Method<JObject, ServerInfo> GetServerInfo = new("/anchorhold.admin.v1.ClusterService/GetServerInfo", false);
        private static readonly Regex QuotedKey = new(@"^properties\.([""'])((?:\\[""'\\/bfnrtu]|(?!\1)[^\\])+)\1\z");

        private readonly AnchorholdClient client;
        private readonly JpegEncoder? encode;
        private readonly Func<DateTimeOffset> now;
        private volatile Tuple<ServerInfo, DateTimeOffset>? known;

        public Cluster(AnchorholdClient client, ClientOptions options) => (this.client, encode, now) = (client, options.EncodeJpeg, options.Now);

        /// <summary>Asks a node once, and again from time to time until the cluster is upgraded.</summary>
        public async Task<ServerInfo> InfoAsync(CancellationToken cancel)
        {
            if (known is { Item1: var last, Item2: var time } && (last.HasFormat6 || now() < time + Transport.Recheck)) return last;
            return await AskAsync(cancel).ConfigureAwait(false);
        }

        /// <summary>Release 0.7.0 takes the quotes in GroupBy as a part of the key. So a simple key loses them, and any other needs format 9.</summary>
        public async Task<CountAnchorsRequest> ForEveryNodeAsync(CountAnchorsRequest request, CancellationToken cancel)
        {
            var (copy, quoted) = (Json.Copy(request), QuotedKey.Match(request.GroupBy ?? ""));
            if (!quoted.Success) return copy;
            var plain = "properties." + quoted.Groups[2].Value;
            if (!plain.Contains('\\') && !QuotedKey.IsMatch(plain)) copy.GroupBy = plain;
            else if (known is not { Item1: { HasFormat9: true } } && !(await AskAsync(cancel).ConfigureAwait(false)).HasFormat9)
            {
                throw new AnchorholdException(new Failure
                {
                    Code = "failed_precondition",
                    Reason = Reasons.NotFinalized,
                    Message = "grouping by a key that has quotes or escapes needs release 0.8.0: upgrade all nodes, then run `anchorhold cluster finalize`",
                    Retry = "never",
                    Outcome = "not_applied",
                });
            }
            return copy;
        }

        private async Task<ServerInfo> AskAsync(CancellationToken cancel)
        {
            var info = new ServerInfo();
            try
            {
                info = await client.CallAsync(GetServerInfo, new JObject(), cancel).ConfigureAwait(false);
            }
            catch (AnchorholdException error) when (error.Code == "unknown" && error.Failure.Retry == "never")
            {
                // A proxy may refuse the administrator's package.
            }
            known = Tuple.Create(info, now());
            return info;
        }

        /// <summary>A frame that has only a JPEG is sent as it is: a node of 0.2.0 refuses that field by name.</summary>
        public async Task<Observation> ObservationAsync(Frame frame, ServerInfo info, CancellationToken cancel)
        {
            var seen = Axes.ToApi(frame);
            if (encode == null || !info.TakesJpeg || frame.Jpeg != null) return seen;
            // Not on Unity's main thread.
            seen.Jpeg = await Task.Run(() => encode(frame.Pixels, frame.Camera.Width, frame.Camera.Height, JpegQuality), cancel).ConfigureAwait(false);
            seen.Pixels = Array.Empty<byte>();
            return seen;
        }
    }
}
