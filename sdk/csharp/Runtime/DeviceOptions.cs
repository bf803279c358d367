#nullable enable
using System;
using System.Collections.Generic;
using System.IO;
using System.Linq;
using System.Text;
using Anchorhold.Api;
using Newtonsoft.Json;

namespace Anchorhold
{
    /// <summary>What a device leaves to the nodes.</summary>
    public enum DeviceMode
    {
        /// <summary>A node finds an anchor in JPEG frames. The device then downloads its map, and follows it.</summary>
        Follow,

        /// <summary>Nodes only give out maps, for <see cref="Device.DownloadAsync"/>. Nothing of the camera leaves but a hosted map.</summary>
        Local,

        /// <summary>A node resolves from keypoints, and gives out no map.</summary>
        Keypoints,
    }

    /// <summary>Whether a device holds a map, and why not.</summary>
    public enum MapState
    {
        /// <summary>The map has not arrived, or the app has dropped it.</summary>
        NotDownloaded,

        /// <summary>The device can resolve the anchor by itself.</summary>
        Held,

        /// <summary>The map does not fit MapBytesMax, or has made room for others.</summary>
        Evicted,

        /// <summary>By the device's clock, no node has confirmed the anchor within MaxAge.</summary>
        TooOld,

        /// <summary>The name has no anchor with a map.</summary>
        Gone,
    }

    /// <summary>
    /// A key-value store of the app's, for one user. A device touches only keys that begin with "anchorhold-", from one pool thread at a time.
    /// </summary>
    public interface IMapStore
    {
        /// <summary>Null if there is no such key.</summary>
        byte[]? Read(string key);

        /// <summary>Adds or replaces a value.</summary>
        void Put(string key, byte[] value);

        /// <summary>Removes a key.</summary>
        void Delete(string key);

        /// <summary>All keys.</summary>
        IEnumerable<string> Keys();
    }

    /// <summary>Options of a device.</summary>
    public sealed class DeviceOptions
    {
        /// <summary>By default Follow.</summary>
        public DeviceMode Mode { get; set; }

        /// <summary>Without one, maps last as long as the device.</summary>
        public IMapStore? Store { get; set; }

        /// <summary>A map that no node has confirmed for this long is not used. By default 30 days.</summary>
        public TimeSpan MaxAge { get; set; } = TimeSpan.FromDays(30);

        /// <summary>The bytes that all maps may take. By default 32 MiB. The least recently used make room.</summary>
        public long MapBytesMax { get; set; } = 32 << 20;
    }

    /// <summary>What a download has brought, and what it has not.</summary>
    public sealed class Downloaded
    {
        /// <summary>The ids of the query's anchors whose maps are held now.</summary>
        [Preserve, JsonProperty("mapped")] public List<string> Mapped { get; set; } = new();

        /// <summary>The ids of those whose maps do not fit MapBytesMax, or have changed during the download.</summary>
        [Preserve, JsonProperty("leftOut")] public List<string> LeftOut { get; set; } = new();

        /// <summary>The query's ids and aliases that name no anchor with a map.</summary>
        [Preserve, JsonProperty("missing")] public List<string> Missing { get; set; } = new();

        /// <summary>The ids of other anchors whose maps have made room.</summary>
        [Preserve, JsonProperty("evicted")] public List<string> Evicted { get; set; } = new();

        /// <summary>Whether the query has more anchors, or those have more linked ones, than a device takes.</summary>
        [Preserve, JsonProperty("truncated")] public bool Truncated { get; set; }
    }

    /// <summary>A map that is built and not yet sent.</summary>
    public sealed class BuiltMap
    {
        /// <summary>What is sent.</summary>
        [Preserve, JsonProperty("featureMap")] public FeatureMap FeatureMap { get; set; } = new();

        /// <summary>How good the map is. Show its Warnings to the user.</summary>
        [Preserve, JsonProperty("summary")] public MapSummary Summary { get; set; } = new();

        /// <summary>Makes all attempts to send it create one anchor.</summary>
        [Preserve, JsonProperty("requestId", Required = Required.Always)] public string RequestId { get; set; } = "";

        /// <summary>HostMapAsync takes only its pose and accuracy, in place of the given ones. Set it before the map is kept, or the first attempt does.</summary>
        [Preserve, JsonProperty("anchor")] public Anchor? Anchor { get; set; }

        /// <summary>The request id that Anchor was sent with. With another RequestId, HostMapAsync replaces Anchor.</summary>
        [Preserve, JsonProperty("anchorRequestId")] public string? AnchorRequestId { get; set; }

        /// <summary>Reads what <see cref="ToJson"/> has written.</summary>
        public static BuiltMap FromJson(string text) => Json.Read<BuiltMap>(Encoding.UTF8.GetBytes(text));

        /// <summary>The form in which an app keeps it.</summary>
        public string ToJson() => Encoding.UTF8.GetString(Json.Write(this));
    }

    /// <summary>A file for each key.</summary>
    public sealed class FolderStore : IMapStore
    {
        private readonly string folder;

        /// <summary>
        /// Creates the folder if it is missing. In Unity, put it below Application.persistentDataPath, because the system may empty
        /// temporaryCachePath. Exclude it from backups: on iOS with UnityEngine.iOS.Device.SetNoBackupFlag, on Android by the app's backup rules.
        /// </summary>
        public FolderStore(string folder) => this.folder = Directory.CreateDirectory(folder).FullName;

        /// <inheritdoc/>
        public byte[]? Read(string key) => File.Exists(Path.Combine(folder, key)) ? File.ReadAllBytes(Path.Combine(folder, key)) : null;

        /// <inheritdoc/>
        public void Put(string key, byte[] value)
        {
            var (unfinished, path) = (Path.Combine(folder, key + ".part"), Path.Combine(folder, key));
            try
            {
                using (var file = File.Create(unfinished))
                {
                    file.Write(value, 0, value.Length);
                    // The value that this one replaces is deleted next.
                    file.Flush(flushToDisk: true);
                }
                if (File.Exists(path)) File.Replace(unfinished, path, null);
                else File.Move(unfinished, path);
            }
            finally
            {
                File.Delete(unfinished);
            }
        }

        /// <inheritdoc/>
        public void Delete(string key) => File.Delete(Path.Combine(folder, key));

        /// <inheritdoc/>
        public IEnumerable<string> Keys() => Directory.GetFiles(folder).Select(Path.GetFileName);
    }
}
