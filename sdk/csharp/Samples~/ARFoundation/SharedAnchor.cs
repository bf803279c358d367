// Hosts and resolves an anchor with AR Foundation 5, from the frames of a FrameSource. It is tested against stand-ins for
// Unity's types, and has not been run in Unity. Give the XR Origin an ARAnchorManager, so that it follows the tracker's corrections.
using System;
using System.Threading;
using System.Threading.Tasks;
using Anchorhold;
using UnityEngine;
using UnityEngine.Experimental.Rendering;
using UnityEngine.XR.ARFoundation;
using UnityEngine.XR.ARSubsystems;
using Api = Anchorhold.Api;

public sealed class SharedAnchor : MonoBehaviour
{
    private const int ErrorPauseMs = 1000;
    // A platform anchor serves the marker within this distance.
    private const float AnchorReachM = 0.5f;
    private const double AnchorRetryS = 1;

    [Tooltip("A PhoneCamera, or your headset's.")] public FrameSource source;
    [Tooltip("Where the user put the anchor, and where it is drawn.")] public Transform marker;
    public string endpoints = "https://anchors.example:6480";
    [Tooltip("From your backend. Never ship an API key.")] public string token;
    [Tooltip("The text of the cluster's ca.crt. Empty for a public CA."), TextArea] public string caPem;
    [Tooltip("Also hosts the room around the anchor, from before StartCapture too. It is found more often, and more of the room is sent.")]
    public bool hostSurroundings = true;

    private readonly CancellationTokenSource destroyed = new();
    private AnchorholdClient client;
    private Resolver resolver;
    private ARSession session;
    // Keeps the surroundings until StartCapture. Nothing of it is sent before HostAsync.
    private Capture nextCapture;
    // The space of the captures, of the resolver, and of these two poses.
    private AnchoredSpace space = new();
    private UnityPose placed, heldAt;
    private ARAnchor platformAnchor;
    private double anchorRetryAtS;
    private bool needsRescan;
    // A call that may have created the anchor.
    private (Api.Anchor Anchor, Floor Floor, string RequestId)? unsettled;
    private Task errorPause = Task.CompletedTask;

    /// <summary>Null before StartCapture, after hosting, and once tracking was lost too early in the scan.</summary>
    public Capture Capture { get; private set; }

    /// <summary>Whether the marker is at the anchor. Hide it otherwise.</summary>
    public bool IsResolved { get; private set; }

    /// <summary>From 0 to 1: how far the capture is, or else how near the search is to the anchor. Show it as a bar.</summary>
    public double Progress => Capture?.Progress ?? resolver?.Progress ?? 0;

    /// <summary>What the user should do next, or an empty text. Show it.</summary>
    public string Hint => (Capture?.Hint, resolver?.Hint) switch
    {
        _ when needsRescan => "Tracking was lost. Place the marker, and scan again.",
        (CaptureHint.LookAtAnchor, _) => "Keep the marker in view.",
        (CaptureHint.MoveSideways, _) => "Walk sideways around the marker.",
        (CaptureHint.Done, _) => Capture.NeedsSurroundings ? "Now walk on and look around the room." : "",
        (_, ResolverHint.ChooseFloor) => "Which floor are you on?",
        (_, ResolverHint.LookAround) => "Look around.",
        (_, ResolverHint.MoveCloser) => "Move closer to what you see.",
        (_, ResolverHint.MoveSideways) => "Step aside, and show more of the room.",
        _ => "",
    };

    /// <summary>Whether to ask the user for the floor. Give the answer to SetFloor.</summary>
    public bool NeedsFloor => resolver?.Hint == ResolverHint.ChooseFloor;

    private static bool IsTracking => ARSession.state == ARSessionState.SessionTracking;

    // In these moments the session keeps its origin. After ARSession.Reset or a relocalization it may not.
    // The reason is the subsystem's, because ARSession.notTrackingReason changes only together with the state.
    private bool IsInterrupted => ARSession.state == ARSessionState.SessionInitializing && session != null && session.subsystem?.notTrackingReason
        is NotTrackingReason.ExcessiveMotion or NotTrackingReason.InsufficientLight or NotTrackingReason.InsufficientFeatures;

    private Transform SessionSpace => source.SessionSpace;

    /// <summary>Call it once the marker is placed. Frames are then picked while the user walks around it.</summary>
    public void StartCapture()
    {
        (placed, unsettled, needsRescan) = (space.FromSession(InSession(marker)), null, false);
        Hold(placed);
        Capture = hostSurroundings ? nextCapture ?? new Capture() : new Capture(surroundings: false);
        Capture.Place(placed);
        nextCapture = null;
    }

    /// <summary>Call it when Progress is 1, and best when Hint is empty too. If it fails, the frames stay, and another call creates no second anchor.</summary>
    /// <remarks>Pass Floor.Named("3") in a building with several floors, or Floor.None outdoors and on a single level.</remarks>
    public async Task<string> HostAsync(double latitude, double longitude, Floor floor)
    {
        var frames = Capture?.Frames ?? throw new InvalidOperationException("call StartCapture first, and again after tracking was lost");
        var anchor = unsettled?.Anchor ?? new Api.Anchor { Pose = new() { Geo = new() { LatitudeDeg = latitude, LongitudeDeg = longitude } } };
        floor = unsettled?.Floor ?? floor;
        try
        {
            var hosted = await client.HostAsync(frames, placed, anchor, floor, new HostOptions { RequestId = unsettled?.RequestId }, destroyed.Token);
            (Capture, unsettled, needsRescan) = (null, null, false);
            return hosted.Anchor.Id;
        }
        catch (AnchorholdException error) when (error.OutcomeUnknown)
        {
            unsettled = (anchor, floor, error.RequestId);
            throw;
        }
    }

    public void Resolve(string id)
    {
        resolver?.Reset();
        resolver = client.CreateResolver(new() { Anchors = new() { Ids = { id } } });
        (IsResolved, needsRescan) = (false, false);
    }

    /// <summary>Call it after Resolve with the floor that the user is on, and again after a lift.</summary>
    public void SetFloor(string floor) => resolver?.SetFloor(floor);

    private void Awake()
    {
        var ca = string.IsNullOrWhiteSpace(caPem) ? null : caPem;
        client = new AnchorholdClient(new() { Endpoints = endpoints, Token = token, CaPem = ca, EncodeJpeg = EncodeJpeg });
        ARSession.stateChanged += OnSessionStateChanged;
    }

    private void OnEnable() => Application.onBeforeRender += TakeFrame;

    private void OnDisable() => Application.onBeforeRender -= TakeFrame;

    private void Update()
    {
        if (session == null) session = FindAnyObjectByType<ARSession>();
        // The reason can change while the state stays.
        if (!IsTracking && !IsInterrupted) Forget();
        FollowAnchor();
        // Some versions of AR Foundation disable an anchor that the platform refuses.
        if (IsTracking && platformAnchor != null && !platformAnchor.isActiveAndEnabled && Time.unscaledTimeAsDouble >= anchorRetryAtS)
        {
            ReleaseAnchor();
            Hold(heldAt);
        }
        // In every update, because the XR Origin may have moved, and the anchor may have been deleted.
        IsResolved = false;
        foreach (var found in resolver?.Anchors ?? Array.Empty<Resolved>())
        {
            if (Capture == null && IsTracking) Hold(found.Pose);
            Move(marker, found.Pose);
            IsResolved = true;
        }
    }

    // Not in Update: there the camera's transform is a frame older than the image, which is 2 degrees in a quick pan.
    // The order puts this after the pose driver.
    [BeforeRenderOrder(100)]
    private async void TakeFrame()
    {
        if (!IsTracking || !errorPause.IsCompleted) return;
        try
        {
            FollowAnchor();
            var pose = space.FromSession(source.Pose);
            var capture = Capture ?? (nextCapture ??= new Capture());
            var interruptions = capture.Interruptions;
            capture.Track(pose, TimeSpan.FromSeconds(Time.unscaledTimeAsDouble));
            if (capture.Interruptions > interruptions) resolver?.Refresh();
            if (capture.NeedsRescan) DropCapture();
            Frame frame = null;
            if ((hostSurroundings || Capture != null) && capture.Wants(pose) && (frame = source.Take()) != null) capture.Add(space.FromSession(frame));
            if (resolver != null && resolver.Wants(pose) && (frame ??= source.Take()) != null) await resolver.AddAsync(space.FromSession(frame), destroyed.Token);
        }
        catch (OperationCanceledException)
        {
        }
        catch (Exception error)
        {
            Debug.LogException(error);
            errorPause = Task.Delay(ErrorPauseMs);
        }
    }

    private void OnDestroy()
    {
        ARSession.stateChanged -= OnSessionStateChanged;
        ReleaseAnchor();
        destroyed.Cancel();
        client?.Dispose();
    }

    private void OnSessionStateChanged(ARSessionStateChangedEventArgs change)
    {
        // Tracking may return with a jump.
        nextCapture = null;
        Capture?.Interrupt();
        if (Capture is { NeedsRescan: true }) DropCapture();
        if (IsTracking) resolver?.Refresh();
        else if (!IsInterrupted) Forget();
    }

    private void DropCapture() => (Capture, needsRescan) = (null, needsRescan || Capture != null);

    private void Hold(UnityPose pose)
    {
        if (platformAnchor != null && (pose.Position - heldAt.Position).Length() < AnchorReachM) return;
        ReleaseAnchor();
        var holder = new GameObject("Anchorhold anchor");
        Move(holder.transform, pose);
        (platformAnchor, heldAt) = (holder.AddComponent<ARAnchor>(), pose);
        anchorRetryAtS = Time.unscaledTimeAsDouble + AnchorRetryS;
    }

    private void FollowAnchor()
    {
        if (platformAnchor != null && platformAnchor.trackingState == TrackingState.Tracking) space.Update(heldAt, InSession(platformAnchor.transform));
    }

    private void ReleaseAnchor()
    {
        if (platformAnchor != null) Destroy(platformAnchor.gameObject);
        platformAnchor = null;
    }

    private void Forget()
    {
        DropCapture();
        ReleaseAnchor();
        space = new();
        resolver?.Reset();
        IsResolved = false;
    }

    // Unity's images begin with the bottom row. EncodeArrayToJPG is thread safe, and writes R8 as gray.
    private static byte[] EncodeJpeg(byte[] pixels, int width, int height, int quality)
    {
        var flipped = new byte[pixels.Length];
        for (var row = 0; row < height; row++) Buffer.BlockCopy(pixels, row * width, flipped, (height - 1 - row) * width, width);
        return ImageConversion.EncodeArrayToJPG(flipped, GraphicsFormat.R8_UNorm, (uint)width, (uint)height, 0, quality);
    }

    private UnityPose InSession(Transform it) => SessionSpace == null
        ? FrameSource.PoseOf(it.position, it.rotation)
        : FrameSource.PoseOf(SessionSpace.InverseTransformPoint(it.position), Quaternion.Inverse(SessionSpace.rotation) * it.rotation);

    private void Move(Transform it, UnityPose inSpace)
    {
        var pose = space.ToSession(inSpace);
        var (p, q) = (pose.Position, pose.Rotation);
        var (position, rotation) = (new Vector3(p.X, p.Y, p.Z), new Quaternion(q.X, q.Y, q.Z, q.W));
        if (SessionSpace != null) (position, rotation) = (SessionSpace.TransformPoint(position), SessionSpace.rotation * rotation);
        it.SetPositionAndRotation(position, rotation);
    }
}
