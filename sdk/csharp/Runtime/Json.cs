// Protobuf's JSON mapping for the generated messages.
#nullable enable
using System;
using System.Collections;
using System.Collections.Generic;
using System.Collections.ObjectModel;
using System.Globalization;
using System.IO;
using System.Reflection;
using System.Text;
using System.Text.RegularExpressions;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;
using Newtonsoft.Json.Serialization;

// Messages are read and written by reflection. Unity's linker honors any attribute of this name. On the assembly it
// keeps the types and their default constructors, so each serialized property needs one too.
[assembly: Anchorhold.Preserve]

namespace Anchorhold.Api
{
    /// <summary>The fields that an update changes.</summary>
    public sealed class FieldMask
    {
        /// <summary>Paths as the protos spell them, such as "expire_time" or "properties.floor".</summary>
        [Preserve, JsonProperty("paths")] public List<string> Paths { get; set; } = new();
    }

    /// <summary>The setters of <see cref="Filter"/> refuse a condition that JSON or a node would drop.</summary>
    internal static class Condition
    {
        public static T Checked<T>(T? value, string name) where T : class
        {
            // Every anchor does have all of no tags or properties.
            var isEmpty = value is "" || (name == nameof(Filter.TagsAny) && value is ICollection { Count: 0 });
            if (value != null && !isEmpty) return value;
            throw Refusal(name, isEmpty ? "empty" : "null");
        }

        public static ArgumentException Refusal(string name, string what) =>
            new($"a filter's {name} must not be {what}: it would match every anchor. Leave out a condition that you do not want");
    }

    /// <summary>A unary method of the API. <see cref="Methods"/> has them all.</summary>
    public sealed class Method<TRequest, TResponse>
    {
        internal Method(string path, bool writes) => (Path, Writes) = (path, writes);

        internal string Path { get; }
        internal bool Writes { get; }
    }
}

namespace Anchorhold
{
    /// <summary>
    /// The tags of <see cref="Api.Filter.TagsAny"/>. A call refuses them if they were given and none is left, unless <c>Clear</c> has removed the condition.
    /// </summary>
    public sealed class AnyTags : Collection<string>
    {
        private bool isGiven;

        /// <summary>No condition.</summary>
        public AnyTags() { }

        private AnyTags(List<string> tags) : base(tags) => isGiven = true;

        /// <summary>Shares the list's items.</summary>
        public static implicit operator AnyTags(List<string> tags) => tags == null ? null! : new AnyTags(tags);

        /// <summary>The list that holds the tags.</summary>
        public static implicit operator List<string>(AnyTags tags) => (List<string>)tags.Items;

        /// <summary>Adds tags. Even none make it a condition.</summary>
        public void AddRange(IEnumerable<string> tags)
        {
            isGiven = true;
            ((List<string>)Items).AddRange(tags);
        }

        /// <inheritdoc/>
        protected override void InsertItem(int index, string item)
        {
            isGiven = true;
            base.InsertItem(index, item);
        }

        /// <inheritdoc/>
        protected override void ClearItems()
        {
            isGiven = false;
            base.ClearItems();
        }

        internal bool IsSent() => Count > 0 || (isGiven ? throw Api.Condition.Refusal(nameof(Api.Filter.TagsAny), "empty") : false);
    }

    [AttributeUsage(AttributeTargets.Assembly | AttributeTargets.Property)]
    internal sealed class PreserveAttribute : Attribute { }

    internal static class Json
    {
        // Not CreateDefault: an app's own settings must not change the wire format.
        private static readonly JsonSerializer Serializer = JsonSerializer.Create(new JsonSerializerSettings
        {
            NullValueHandling = NullValueHandling.Ignore,
            // A property's value that looks like a date or a reference stays text.
            DateParseHandling = DateParseHandling.None,
            MetadataPropertyHandling = MetadataPropertyHandling.Ignore,
            ContractResolver = new OmitDefaults(),
            Converters = { new TextConverter() },
        });

        public static JObject Tree(object message) => JObject.FromObject(message, Serializer);

        public static T Copy<T>(T message) where T : class => Read<T>(Write(message));

        public static byte[] Write(object message)
        {
            using var bytes = new MemoryStream();
            using (var text = new StreamWriter(bytes)) Serializer.Serialize(text, message);
            return bytes.ToArray();
        }

        public static T Read<T>(byte[] json)
        {
            using var reader = new JsonTextReader(new StreamReader(new MemoryStream(json), Encoding.UTF8));
            return Serializer.Deserialize<T>(reader) ?? throw new JsonException("the response is empty");
        }

        /// <summary>Writes only the fields that were changed, because an older node refuses a field that it does not know.</summary>
        private sealed class OmitDefaults : DefaultContractResolver
        {
            protected override JsonProperty CreateProperty(MemberInfo member, MemberSerialization memberSerialization)
            {
                var property = base.CreateProperty(member, memberSerialization);
                var values = property.ValueProvider!;
                // Null for a field with presence, which is written even if it is zero or empty.
                var initial = values.GetValue(Activator.CreateInstance(member.DeclaringType, nonPublic: true));
                property.ShouldSerialize = initial switch
                {
                    AnyTags => message => ((AnyTags)values.GetValue(message)!).IsSent(),
                    ICollection => message => values.GetValue(message) is ICollection { Count: > 0 },
                    _ => message => !Equals(values.GetValue(message), initial),
                };
                return property;
            }
        }

        /// <summary>Enums, durations and times, which are all strings.</summary>
        private sealed class TextConverter : JsonConverter
        {
            private static readonly CultureInfo Invariant = CultureInfo.InvariantCulture;

            public override bool CanConvert(Type objectType)
            {
                var type = Nullable.GetUnderlyingType(objectType) ?? objectType;
                return type.IsEnum || type == typeof(TimeSpan) || type == typeof(DateTimeOffset);
            }

            public override void WriteJson(JsonWriter writer, object? value, JsonSerializer serializer) =>
                writer.WriteValue(value switch
                {
                    TimeSpan span => ((decimal)span.Ticks / TimeSpan.TicksPerSecond).ToString(Invariant) + "s",
                    DateTimeOffset time => time.UtcDateTime.ToString("O", Invariant),
                    _ => value == null ? null : WireName(value),
                });

            public override object? ReadJson(JsonReader reader, Type objectType, object? existingValue, JsonSerializer serializer)
            {
                var type = Nullable.GetUnderlyingType(objectType) ?? objectType;
                if (reader.Value == null) return existingValue;
                var text = Convert.ToString(reader.Value, Invariant);
                if (type == typeof(DateTimeOffset)) return DateTimeOffset.Parse(text, Invariant);
                if (type == typeof(TimeSpan))
                {
                    return TimeSpan.FromTicks((long)(decimal.Parse(text.TrimEnd('s'), Invariant) * TimeSpan.TicksPerSecond));
                }
                foreach (var value in Enum.GetValues(type))
                {
                    if (WireName(value) == text) return value;
                }
                // A value of a newer node.
                return Enum.ToObject(type, 0);
            }

            /// <summary>AccessRole.Owner as ACCESS_ROLE_OWNER.</summary>
            private static string WireName(object value) =>
                Regex.Replace(value.GetType().Name + value, "(?<=.)[A-Z]", "_$0").ToUpperInvariant();
        }
    }
}
