// Runs the commands of test_unity.py with the AR Foundation sample, in a scene as AR Foundation sets it up.
using System;
using System.Collections.Concurrent;
using System.IO;
using System.Linq;
using System.Reflection;
using System.Threading;
using Newtonsoft.Json;
using Newtonsoft.Json.Linq;
using UnityEngine;
using UnityEngine.XR.ARFoundation;
using UnityEngine.XR.ARSubsystems;

internal sealed class Phone
{
    private readonly MainThread mainThread = new();
    private readonly Transform origin = new();
    private readonly ARCameraManager camera = new();
    private SharedAnchor sample;

    private static void Main()
    {
        var phone = new Phone();
        SynchronizationContext.SetSynchronizationContext(phone.mainThread);
        while (Console.ReadLine() is { } line) Console.WriteLine(JsonConvert.SerializeObject(new { result = phone.Run(JObject.Parse(line)) }));
    }

    private static void Place(Transform transform, JToken pose)
    {
        var p = pose.ToObject<float[]>();
        (transform.localPosition, transform.localRotation) = (new(p[0], p[1], p[2]), new(p[3], p[4], p[5], p[6]));
    }

    private object Run(JObject it)
    {
        switch ((string)it["command"])
        {
            case "connect":
                if (sample != null) Send("OnDisable");
                if (sample != null) Send("OnDestroy");
                camera.transform.parent = GameObject.SessionSpace = new Transform { parent = origin, localPosition = new(0, (float)it["cameraOffsetM"], 0) };
                sample = new() { source = new PhoneCamera { cameraManager = camera }, marker = new(), endpoints = (string)it["endpoints"], token = (string)it["tokens"][0] };
                sample.caPem = (string)it["caPem"];
                sample.hostSurroundings = (bool?)it["hostSurroundings"] ?? sample.hostSurroundings;
                Debug.Logged.Clear();
                Send("Awake");
                Send("OnEnable");
                return null;
            case "origin":
                Place(origin, it["pose"]);
                origin.localScale = new(new System.Numerics.Vector3((float)it["scale"]));
                return null;
            case "state":
                ARSession.Enter(Enum.Parse<ARSessionState>((string)it["state"]), Enum.Parse<NotTrackingReason>((string)it["reason"] ?? "None"));
                return null;
            case "capture":
                Place(sample.marker, it["marker"]);
                sample.StartCapture();
                return null;
            case "host":
                var hosting = sample.HostAsync(52.5, 13.4, (string)it["floor"] is { } floor ? Anchorhold.Floor.Named(floor) : Anchorhold.Floor.None);
                mainThread.RunUntil(() => hosting.IsCompleted);
                return hosting.Exception?.InnerException.Message ?? hosting.Result;
            case "resolve":
                sample.Resolve((string)it["id"]);
                return null;
            case "set_floor":
                sample.SetFloor((string)it["floor"]);
                return null;
            case "refuse_anchor":
                GameObject.Refusals = 1;
                return null;
            case "anchor":
                Place(GameObject.Anchors.Single().transform, it["pose"]);
                return null;
            case "update":
                Time.unscaledTimeAsDouble += (double)it["seconds"];
                Show(it["frame"]);
                Send("Update");
                // The pose driver runs only now, so Update has seen the pose of the frame before.
                Place(camera.transform, it["frame"]["pose"]);
                Application.Render();
                return null;
            case "status":
                return new { hint = sample.Hint, progress = sample.Progress, frames = sample.Capture?.Frames.Count };
            case "record":
                return JObject.Parse(sample.Capture.Record());
            case "look":
                return Look();
            default:
                throw new ArgumentException((string)it["command"]);
        }
    }

    private void Send(string message) => typeof(SharedAnchor).GetMethod(message, BindingFlags.NonPublic | BindingFlags.Instance).Invoke(sample, null);

    private void Show(JToken frame)
    {
        var c = frame["camera"].ToObject<float[]>();
        camera.Lens = new() { resolution = new((int)c[0], (int)c[1]), focalLength = new(c[2], c[3]), principalPoint = new(c[4], c[5]) };
        camera.Image = new() { Gray = File.ReadAllBytes((string)frame["path"]), width = (int)c[0], height = (int)c[1] };
        Screen.orientation = Enum.Parse<ScreenOrientation>(((string)frame["screen"]).Replace("_", ""), ignoreCase: true);
    }

    /// <summary>Waits for the calls in flight, runs an update without a new image, and returns what the user sees.</summary>
    private object Look()
    {
        mainThread.RunUntil(() => mainThread.Operations == 0);
        camera.Image = default;
        Send("Update");
        if (XRCpuImage.Acquired != XRCpuImage.Disposed) throw new InvalidOperationException("an image was not disposed");
        var (p, q) = (sample.marker.position, sample.marker.rotation);
        var marker = sample.IsResolved ? new[] { p.x, p.y, p.z, q.x, q.y, q.z, q.w } : null;
        return new { marker, logged = Debug.Logged, images = XRCpuImage.Acquired, encoded = ImageConversion.Encoded };
    }

    /// <summary>As in Unity, code after an await runs on the main thread, and only when that is free.</summary>
    private sealed class MainThread : SynchronizationContext
    {
        private readonly BlockingCollection<Action> posted = new();

        /// <summary>The async void methods that have not ended.</summary>
        public int Operations { get; private set; }

        public override void OperationStarted() => Operations++;

        public override void OperationCompleted() => Operations--;

        public override void Post(SendOrPostCallback callback, object state) => posted.Add(() => callback(state));

        public void RunUntil(Func<bool> isDone)
        {
            while (!isDone() || posted.Count > 0) posted.Take()();
        }
    }
}
