// The floors of a building, which anchors state in tags such as "floor:3".
#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Text;
using Anchorhold.Api;

namespace Anchorhold
{
    /// <summary>The floor of an anchor that is hosted. Resolvers draw the anchor only on that floor.</summary>
    public sealed class Floor
    {
        internal const string Needed =
            "hosting needs the anchor's floor: pass Floor.Named(\"3\") in a building with several floors, or Floor.None outdoors and on a single level";
        private const string Prefix = "floor:";
        private const int NameBytesMax = 58;

        private readonly string? name;

        private Floor(string? name) => this.name = name;

        /// <summary>For outdoors, and for a single level.</summary>
        public static Floor None { get; } = new(null);

        /// <summary>A floor such as "3". It is stored as the tag "floor:3", trimmed and in lower case.</summary>
        public static Floor Named(string name) => new(CheckedName(name));

        /// <summary>A floor's name as it is stored and compared.</summary>
        internal static string CheckedName(string? given)
        {
            var name = given?.Trim().ToLowerInvariant() ?? "";
            if (Encoding.UTF8.GetByteCount(name) is > 0 and <= NameBytesMax && !name.StartsWith(Prefix, StringComparison.Ordinal)) return name;
            throw new ArgumentException($"floor must be a name such as \"3\", of 1 to {NameBytesMax} bytes and without \"{Prefix}\"");
        }

        internal static List<string> NamesIn(IEnumerable<string> tags) => tags
            .Where(tag => tag?.StartsWith(Prefix, StringComparison.OrdinalIgnoreCase) == true)
            .Select(tag => tag[Prefix.Length..].Trim().ToLowerInvariant()).Where(it => it != "").ToList();

        /// <summary>A copy of the anchor with the tag of its floor.</summary>
        internal static Anchor Tagged(Anchor anchor, Floor floor)
        {
            if (floor == null) throw new ArgumentNullException(nameof(floor), Needed);
            var copy = Json.Copy(anchor);
            var tagged = NamesIn(copy.Tags);
            if (floor.name == null && tagged.Count > 0) throw new ArgumentException($"floor is None, but a tag names one: pass Floor.Named(\"{tagged[0]}\")");
            if (floor.name != null && !tagged.Contains(floor.name)) copy.Tags.Add(Prefix + floor.name);
            return copy;
        }
    }

    /// <summary>
    /// The floor that the user has named, and the climb after which it no longer holds. A resolver checks each anchor's floor itself,
    /// because a cluster that is not finalized does not.
    /// </summary>
    internal sealed class FloorState
    {
        // The camera may be on another floor once it has risen or fallen this far.
        private const float ClimbM = 2;

        // The floors of the filter's tags. They count as named while there is no Name.
        private readonly List<string> ofFilter;
        private float lowestM = float.PositiveInfinity, highestM = float.NegativeInfinity;

        public FloorState(string? name, Filter? filter)
        {
            Name = string.IsNullOrEmpty(name) ? null : Floor.CheckedName(name);
            ofFilter = filter == null ? new() : Floor.NamesIn(filter.TagsAll.Concat(filter.TagsAny));
        }

        public string? Name { get; set; }

        public static bool HasFloor(Anchor anchor) => Floor.NamesIn(anchor.Tags).Count > 0;

        /// <summary>Whether an anchor may be drawn.</summary>
        public bool Shows(Anchor anchor)
        {
            var floors = Floor.NamesIn(anchor.Tags);
            return floors.Count == 0 || (Name == null ? floors.Any(ofFilter.Contains) : floors.Contains(Name));
        }

        /// <summary>Whether an anchor is known to be on another floor.</summary>
        public bool Excludes(Anchor anchor) => Name != null && !Shows(anchor);

        /// <summary>Measures the climb from the camera's next height on.</summary>
        public void RestartClimb() => (lowestM, highestM) = (float.PositiveInfinity, float.NegativeInfinity);

        /// <summary>Follows the camera, and returns whether it has climbed.</summary>
        public bool Climbs(float heightM)
        {
            if (float.IsFinite(heightM)) (lowestM, highestM) = (Math.Min(lowestM, heightM), Math.Max(highestM, heightM));
            return highestM - lowestM >= ClimbM;
        }
    }
}
