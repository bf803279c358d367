#nullable enable
using System;
using System.Collections.Generic;
using System.IO;
using System.Linq;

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

        /// <summary>A map that no node has confirmed for this long is dropped. By default 30 days.</summary>
        public TimeSpan MaxAge { get; set; } = TimeSpan.FromDays(30);
    }

    /// <summary>A file for each key.</summary>
    public sealed class FolderStore : IMapStore
    {
        private readonly string folder;

        /// <summary>Creates the folder if it is missing. In Unity, put it below Application.temporaryCachePath, which is not backed up.</summary>
        public FolderStore(string folder) => this.folder = Directory.CreateDirectory(folder).FullName;

        /// <inheritdoc/>
        public byte[]? Read(string key) => File.Exists(Path.Combine(folder, key)) ? File.ReadAllBytes(Path.Combine(folder, key)) : null;

        /// <inheritdoc/>
        public void Put(string key, byte[] value)
        {
            var (unfinished, path) = (Path.Combine(folder, key + ".part"), Path.Combine(folder, key));
            File.WriteAllBytes(unfinished, value);
            if (File.Exists(path)) File.Replace(unfinished, path, null);
            else File.Move(unfinished, path);
        }

        /// <inheritdoc/>
        public void Delete(string key) => File.Delete(Path.Combine(folder, key));

        /// <inheritdoc/>
        public IEnumerable<string> Keys() => Directory.GetFiles(folder).Select(Path.GetFileName);
    }
}
