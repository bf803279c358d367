// Replays sdk/traces, whose outputs the Rust SDK has written.
using System.Globalization;
using System.Numerics;
using System.Runtime.CompilerServices;
using Anchorhold;
using Api = Anchorhold.Api;

static class TraceTests
{
    public static readonly Dictionary<string, Func<Task>> All = new()
    {
        ["the schedule follows its trace"] = () =>
        {
            var (schedule, ms, mm, deg) = ((Schedule)null, 0, 0, 0);
            return Replay("schedule", (number, has) =>
            {
                if (has("new")) (schedule, ms, mm, deg) = (new(number("search_ms") / 1000.0, number("rest_ms") / 1000.0, has("ids")), 0, 0, 0);
                if (has("ask")) schedule.Ask();
                var needs = new Needs { HasAnchors = has("anchors"), HasCandidates = has("candidates"), HasDoubts = has("doubts") };
                var outcome = new Outcome
                {
                    HasTrusted = has("trusted"), HasAdded = has("added"), HasJumped = has("jumped"), HasSighted = has("sighted"), HasNewDoubt = has("doubted"), IsCut = has("cut"),
                    IsWeak = has("weak"),
                };
                var sent = new List<object>();
                for (var index = 0; index < number("frames"); index++)
                {
                    (ms, mm, deg) = (ms + number("ms"), mm + number("mm"), deg + number("deg"));
                    if (schedule.Plan(ms / 1000.0, PoseAt(mm, deg), needs) is not { } plan) continue;
                    var isLarge = !has("trusted") && schedule.TakeLarge(plan, has("near"));
                    schedule.Record(plan, outcome);
                    ms += number("latency_ms");
                    sent.Add($"{index}{(plan.IsSearch ? "s" : "")}{(plan.IsRefresh ? "r" : "")}{(isLarge ? "+" : "")}");
                }
                return sent;
            });
        },
        ["a track follows its trace"] = () =>
        {
            Track track = null;
            return Replay("track", (number, has) =>
            {
                var result = new Resolved(new() { FeatureMap = new() { Sha256 = [(byte)number("map")] } }, PoseAt(number("mm"), number("deg")), number("inliers"));
                if (has("new"))
                {
                    track = new(result, 0, 0);
                    return [];
                }
                track.IsStale |= has("stale");
                return [track.Add(result, 0, number("distance_m")), Thousandths(track.Drawn.Pose.Position.X), track.Drawn.Inliers, track.Doubted != null];
            });
        },
        ["a capture follows its trace"] = () =>
        {
            var (capture, frameAt, mm, deg, ms) = (new Capture(), (Func<UnityPose, Frame>)null, 0, 0, 0);
            return Replay("capture", (number, has) =>
            {
                if (has("new"))
                {
                    var (width, height) = (number("width"), number("height"));
                    var camera = new Intrinsics(width, height, width / 2, width / 2, width / 2, height / 2);
                    byte[] image = has("jpeg_bytes") ? [0xff, 0xd8, .. new byte[number("jpeg_bytes") - 2]] : new byte[width * height];
                    frameAt = pose => has("jpeg_bytes") ? Frame.FromJpeg(image, camera, pose) : new(image, camera, pose);
                    (capture, mm, deg) = (new(surroundings: has("surroundings")), 0, 0);
                }
                if (has("place")) capture.Place(PoseAt(number("mm"), 0, number("ahead_mm")));
                if (has("interrupt")) capture.Interrupt();
                if (has("state")) return [capture.Interruptions, capture.NeedsRescan];
                if (has("list")) return capture.Frames.Select(it => $"{Thousandths(it.Pose.Position.X)}:{it.Camera.Width}");
                var marks = "";
                for (var index = 0; index < number("frames"); index++)
                {
                    (mm, deg) = (mm + number("mm"), deg + number("deg"));
                    if (has("ms")) capture.Track(PoseAt(mm, deg), TimeSpan.FromMilliseconds(ms += number("ms")));
                    marks += capture.Add(frameAt(PoseAt(mm, deg))) ? "x" : ".";
                }
                return [$"[{marks}]", capture.Frames.Count, Thousandths(capture.Progress), capture.Hint, capture.NeedsSurroundings];
            });
        },
        ["floors follow their trace"] = () =>
        {
            Found found = null;
            return Replay("floor", (number, has) =>
            {
                string Text(string key) => has(key) ? number(key).ToString(CultureInfo.InvariantCulture) : null;
                List<string> Tags(params string[] keys) => keys.Where(has).Select(key => $"floor:{Text(key)}").ToList();
                var anchor = new Api.Anchor { Id = Text("id") ?? "", Tags = Tags("floor", "also") };
                if (has("new")) found = new(new FloorState(Text("floor"), new() { TagsAll = Tags("filter") }));
                if (has("set")) found.SetFloor(Text("floor"));
                if (has("read")) found.Update([new() { Id = anchor.Id, Anchor = anchor }]);
                if (has("up_mm")) found.MoveTo(number("up_mm") / 1000f, has("waiting"));
                if (has("see"))
                {
                    var seen = new Api.LocalizedAnchor { Anchor = anchor, TrackingFromAnchor = Axes.ToApi(PoseAt(0, 0)), NeedsFloor = has("needs") };
                    seen.Trusted = !has("needs") && !has("untrusted");
                    var response = new Api.LocalizeResponse { Anchors = { seen } };
                    var note = new Api.Anchor { Id = Text("note") ?? "", Links = { Linking.Link(anchor.Id, PoseAt(0, 0), PoseAt(100, 0)) } };
                    if (has("note")) (has("needs") ? response.LinkedNeedingFloor : response.Linked).Add(new() { Anchor = note });
                    found.Keep(response, PoseAt(0, 0));
                }
                static string Ids(IEnumerable<Api.Anchor> all) => $"[{string.Join(',', all.Select(it => it.Id).Order())}]";
                return [found.Floor.Name ?? "-", Ids(found.Anchors.Select(it => it.Anchor)), Ids(found.Linked.Select(it => it.Anchor)), found.NeedsFloor];
            });
        },
        ["hints follow their trace"] = () => Replay("hint", (number, has) =>
        {
            var search = new SearchState();
            search.Advise(new()
            {
                Anchors = new[] { "trusted", "untrusted" }.Where(has).Select(it => new Api.LocalizedAnchor { Trusted = it == "trusted", Inliers = (uint)number(it) }).ToList(),
                Misses = { new() { Inliers = (uint)number("missed") } },
                Hint = (Api.ResolveHint)number("hint"),
                Progress = number("progress") / 1000.0,
            });
            return [search.Hint, Thousandths(search.Progress)];
        }),
    };

    /// <summary>Gets two functions: one reads a line's numbers, and one its flags.</summary>
    private delegate IEnumerable<object> Run(Func<string, int> number, Func<string, bool> has);

    private static string Thousandths(double value) => ((int)Math.Round(1000 * value)).ToString(CultureInfo.InvariantCulture);

    private static UnityPose PoseAt(int mm, int deg, int aheadMm = 0) =>
        new(new(mm / 1000f, 0, aheadMm / 1000f), Quaternion.CreateFromAxisAngle(Vector3.UnitY, -deg % 360 * MathF.PI / 180));

    private static async Task Replay(string name, Run run, [CallerFilePath] string source = "")
    {
        var lines = await File.ReadAllLinesAsync(Path.Combine(Path.GetDirectoryName(source), $"../../traces/{name}.txt"));
        foreach (var parts in lines.Where(it => it != "" && it[0] != '#').Select(it => it.Split(" -> ")))
        {
            var words = parts[0].Split(' ').Select(it => it.Split('=')).ToDictionary(it => it[0], it => it[^1]);
            var output = run(key => int.Parse(words.GetValueOrDefault(key, "0"), CultureInfo.InvariantCulture), words.ContainsKey);
            Check.Equal((parts[0], parts.ElementAtOrDefault(1) ?? ""), (parts[0], string.Join(' ', output).ToLowerInvariant()));
        }
    }
}
