#nullable enable
using System;
using System.Collections.Generic;
using System.Linq;
using System.Text.RegularExpressions;
using Anchorhold.Api;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;

namespace Anchorhold
{
    /// <summary>Regions from GeoJSON text: a geometry, a feature, or a collection of either. The heights of positions are ignored.</summary>
    public static class GeoJsonRegion
    {
        private static readonly Regex Wgs84 = new("(^|[:/# ])(CRS84h?|WGS84|84|4326|4979)$", RegexOptions.IgnoreCase);

        /// <summary>Everything in its polygons, edges included. In a local space, positions are x and y in meters.</summary>
        /// <exception cref="ArgumentException">It is no GeoJSON, has no polygon or another geometry, or is not in WGS84.</exception>
        public static Region Inside(string geoJson, uint? localSpace = null, HeightBand? heights = null)
        {
            var polygons = Parts(geoJson, "Polygon", localSpace).Select(it => new PolygonRings { Rings = Items(it).Select(VerticesOf).ToList() });
            return new Region { Polygon = new() { Polygons = polygons.ToList(), LocalSpace = localSpace, Heights = heights } };
        }

        /// <summary>Everything within a horizontal distance of its lines. In a local space, positions are x and y in meters.</summary>
        /// <exception cref="ArgumentException">It is no GeoJSON, has no line or another geometry, or is not in WGS84.</exception>
        public static Region Along(string geoJson, double radiusM, uint? localSpace = null, HeightBand? heights = null)
        {
            var lines = Parts(geoJson, "LineString", localSpace).Select(VerticesOf).ToList();
            return new Region { Corridor = new() { Lines = lines, RadiusM = radiusM, LocalSpace = localSpace, Heights = heights } };
        }

        /// <summary>The coordinates of each polygon or line.</summary>
        private static List<JToken> Parts(string geoJson, string kind, uint? localSpace)
        {
            IEnumerable<JToken> Walk(JToken value)
            {
                if (localSpace == null && Optional(value, "crs") is { } crs) CheckCrs(crs);
                var type = Member(value, "type");
                return type.ToString() switch
                {
                    "FeatureCollection" => Items(Member(value, "features")).SelectMany(Walk),
                    "GeometryCollection" => Items(Member(value, "geometries")).SelectMany(Walk),
                    "Feature" => Optional(value, "geometry") is { } geometry ? Walk(geometry) : Array.Empty<JToken>(),
                    var name when name == kind => new[] { Member(value, "coordinates") },
                    var name when name == "Multi" + kind => Items(Member(value, "coordinates")),
                    var name => throw Mistake(type, $"be {kind}, Multi{kind}, a feature or a collection, not {name}"),
                };
            }

            JToken document;
            try
            {
                document = JToken.Parse(geoJson);
            }
            catch (JsonReaderException error)
            {
                throw new ArgumentException($"the text is not one GeoJSON object: {error.Message}", error);
            }
            var parts = Walk(document).ToList();
            return parts.Count > 0 ? parts : throw Mistake(document, $"have a {kind}");
        }

        private static void CheckCrs(JToken crs)
        {
            var properties = Optional(crs, "properties");
            var name = (Optional(properties, "name") ?? Optional(properties, "code") ?? crs).ToString();
            if (!Wgs84.IsMatch(name)) throw Mistake(crs, $"be WGS84, not {name}");
        }

        private static Vertices VerticesOf(JToken positions)
        {
            var coordinates = new List<double>();
            foreach (var position in Items(positions))
            {
                var numbers = Items(position).Take(2).Where(it => it.Type is JTokenType.Integer or JTokenType.Float).ToList();
                if (numbers.Count != 2) throw Mistake(position, "be an array of numbers");
                coordinates.AddRange(numbers.Select(it => (double)it));
            }
            return new Vertices { Coordinates = coordinates };
        }

        private static JToken? Optional(JToken? parent, string name) =>
            (parent as JObject)?[name] is { Type: not JTokenType.Null } member ? member : null;

        private static JToken Member(JToken parent, string name) => Optional(parent, name) ?? throw Mistake(parent, $"have \"{name}\"");

        private static JArray Items(JToken list) => list as JArray ?? throw Mistake(list, "be an array");

        private static ArgumentException Mistake(JToken at, string expected) => new($"{("geoJson." + at.Path).TrimEnd('.')} must {expected}");
    }
}
