// The device library's C ABI. A message is the length of a JSON header, the header, and raw bytes.
#nullable enable
using System;
using System.Collections.Generic;
using System.Runtime.InteropServices;
using Newtonsoft.Json.Linq;

namespace Anchorhold
{
    /// <summary>One handle, which threads may share. A call takes up to seconds: make none on Unity's main thread.</summary>
    internal sealed class DeviceLibrary : IDisposable
    {
        // An app for iOS must link the static library, so only one that defines this symbol refers to it.
#if UNITY_IOS && !UNITY_EDITOR && ANCHORHOLD_DEVICE
        private const string Name = "__Internal";
#else
        private const string Name = "anchorhold_device_ffi";
#endif
        private const uint AbiVersion = 1;

        private readonly object gate = new();
        private uint handle;

        public DeviceLibrary() => handle = Version() == AbiVersion ? New() : throw new NotSupportedException("the device library is of another release");

        /// <summary>Leaves an error in the reply to the caller.</summary>
        public Answer Exchange(string call, JObject fields, byte[]? raw = null)
        {
            (fields["call"], fields["nowMs"], raw) = (call, DateTimeOffset.UtcNow.ToUnixTimeMilliseconds(), raw ?? Array.Empty<byte>());
            byte[] header = Json.Write(fields), reply;
            lock (gate)
            {
                if (handle == 0) throw new ObjectDisposedException(nameof(Device));
                var input = Input(handle, (uint)(4 + header.Length + raw.Length));
                if (input == IntPtr.Zero) throw new ArgumentException("the request is too large: give fewer frames");
                Marshal.WriteInt32(input, header.Length);
                Marshal.Copy(header, 0, input + 4, header.Length);
                Marshal.Copy(raw, 0, input + 4 + header.Length, raw.Length);
                reply = new byte[Call(handle)];
                Marshal.Copy(Output(handle), reply, 0, reply.Length);
            }
            var length = BitConverter.ToInt32(reply, 0);
            var answer = Json.Read<Answer>(reply.AsSpan(4, length).ToArray());
            answer.Raw = reply.AsSpan(4 + length).ToArray();
            return answer;
        }

        public void Dispose()
        {
            lock (gate)
            {
                Free(handle);
                handle = 0;
            }
        }

        [DllImport(Name, EntryPoint = "ah_abi_version")] private static extern uint Version();
        [DllImport(Name, EntryPoint = "ah_new")] private static extern uint New();
        [DllImport(Name, EntryPoint = "ah_free")] private static extern void Free(uint handle);
        [DllImport(Name, EntryPoint = "ah_input")] private static extern IntPtr Input(uint handle, uint length);
        [DllImport(Name, EntryPoint = "ah_call")] private static extern uint Call(uint handle);
        [DllImport(Name, EntryPoint = "ah_output")] private static extern IntPtr Output(uint handle);

        /// <summary>A reply. Each call sets some of these.</summary>
        internal sealed class Answer
        {
            [Preserve] public JObject? Response { get; set; }
            // The call to make next, as Service/Method with its request, or a method of the store.
            [Preserve] public string? Method { get; set; }
            [Preserve] public JObject? Request { get; set; }
            // Of the raw bytes, in the store.
            [Preserve] public string? Key { get; set; }
            [Preserve] public double Progress { get; set; }
            // The node's refusal ends the download.
            [Preserve] public bool Stop { get; set; }
            [Preserve] public Failure? Error { get; set; }
            // Names a map that is too old, or that a frame needs.
            [Preserve] public string? Lack { get; set; }
            // Of the call "status". Held has the last four, and is null if they have not changed.
            [Preserve] public long News { get; set; }
            [Preserve] public long Clears { get; set; }
            [Preserve] public bool MayReachNode { get; set; }
            [Preserve] public string? Damage { get; set; }
            [Preserve] public Answer? Held { get; set; }
            [Preserve] public ulong Version { get; set; }
            [Preserve] public List<Api.Anchor> Anchors { get; set; } = new();
            [Preserve] public List<string> Mapped { get; set; } = new();
            [Preserve] public Dictionary<string, string> States { get; set; } = new();

            internal byte[] Raw { get; set; } = Array.Empty<byte>();

            internal Answer Checked() => Error == null ? this : throw new AnchorholdException(Error);

            internal T? ResponseAs<T>() where T : class => Checked().Response == null ? null : Json.Read<T>(Json.Write(Response!));
        }
    }
}
