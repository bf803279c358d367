// An app's backend on grpc-go, without an SDK. ../README.md says how to run it.
package main

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"math"
	"math/rand"
	"net"
	"net/http"
	"net/url"
	"os"
	"strconv"
	"strings"
	"time"

	"github.com/google/uuid"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	pb "anchorhold.dev/gen/anchorhold/v1"
)

const serviceConfig = "../../../proto/service-config.json"

// Calls reach a frozen node until the keepalive fails, so each attempt is short.
const attemptTimeout = 2 * time.Second

var notes = &pb.Filter{TagsAll: []string{"note"}}

type backend struct{ channel *grpc.ClientConn }

func connect() (*grpc.ClientConn, error) {
	endpoints := os.Getenv("ANCHORHOLD_ENDPOINTS")
	addresses := strings.NewReplacer("http://", "", "https://", "").Replace(endpoints)
	target, authority := "dns:///"+addresses, env("AUTHORITY", addresses)
	nodes := manual.NewBuilderWithScheme("nodes") // grpc-go has no ipv4: scheme.
	if strings.Contains(addresses, ",") {
		var state resolver.State
		for _, address := range strings.Split(addresses, ",") {
			state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
		}
		nodes.InitialState(state)
		target, authority = "nodes:///all", env("AUTHORITY", "localhost")
	}
	host, _, err := net.SplitHostPort(authority)
	if err != nil {
		host = authority
	}
	security := grpc.WithInsecure()
	if caFile := os.Getenv("ANCHORHOLD_CA_FILE"); caFile != "" {
		security = grpc.WithTransportCredentials(must(credentials.NewClientTLSFromFile(caFile, host)))
	} else if strings.HasPrefix(endpoints, "https://") {
		security = grpc.WithTransportCredentials(credentials.NewTLS(&tls.Config{ServerName: host}))
	}
	reconnect := backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second}
	return grpc.Dial(target, security, grpc.WithResolvers(nodes),
		grpc.WithDefaultServiceConfig(string(must(os.ReadFile(serviceConfig)))),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{
			Time: 10 * time.Second, Timeout: time.Second, PermitWithoutStream: true,
		}),
		grpc.WithConnectParams(grpc.ConnectParams{Backoff: reconnect, MinConnectTimeout: time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(16<<20)),
		grpc.WithUnaryInterceptor(retry))
}

func withKey(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "authorization", "Bearer "+os.Getenv("ANCHORHOLD_API_KEY"))
}

func trailer(trailers metadata.MD, name string) string {
	return strings.Join(trailers.Get(name), "")
}

// waitToRetry reports whether the error allows another attempt, and if so waits as it advises.
func waitToRetry(err error, trailers metadata.MD) bool {
	advice, code := trailer(trailers, "anchorhold-retry"), status.Code(err)
	noResponse := code == codes.Unavailable || code == codes.DeadlineExceeded || err == io.EOF
	if advice == "never" || advice == "new_credential" || advice == "" && !noResponse {
		return false
	}
	waitMs, _ := strconv.Atoi(trailer(trailers, "anchorhold-retry-after-ms"))
	time.Sleep(time.Duration(waitMs+100+rand.Intn(400)) * time.Millisecond)
	return true
}

func retry(ctx context.Context, method string, request, response any,
	channel *grpc.ClientConn, invoke grpc.UnaryInvoker, options ...grpc.CallOption) error {
	ctx, cancel := context.WithTimeout(ctx, 30*time.Second)
	defer cancel()
	for {
		var trailers metadata.MD
		attempt, cancel := context.WithTimeout(ctx, attemptTimeout)
		err := invoke(attempt, method, request, response, channel, append([]grpc.CallOption{grpc.Trailer(&trailers)}, options...)...)
		cancel()
		if err == nil || ctx.Err() != nil || !waitToRetry(err, trailers) {
			return err
		}
	}
}

// number returns NaN for a missing or invalid parameter, which the node rejects.
func number(query url.Values, name string) float64 {
	if value, err := strconv.ParseFloat(query.Get(name), 64); err == nil {
		return value
	}
	return math.NaN()
}

func (b backend) create(ctx context.Context, query url.Values) (any, error) {
	geo := &pb.GeoPose{LatitudeDeg: number(query, "lat"), LongitudeDeg: number(query, "lon")}
	response, err := pb.NewAnchorServiceClient(b.channel).CreateAnchor(ctx, &pb.CreateAnchorRequest{
		Anchor: &pb.Anchor{Pose: &pb.Pose{Frame: &pb.Pose_Geo{Geo: geo}}, Tags: []string{"note"}},
		// All attempts have the same request id, so they are one write.
		RequestId: uuid.NewString(),
	})
	return response.GetAnchor().GetId(), err
}

func (b backend) search(ctx context.Context, query url.Values) (any, error) {
	geo := &pb.LatLon{LatitudeDeg: number(query, "lat"), LongitudeDeg: number(query, "lon")}
	point := &pb.HorizontalPoint{Position: &pb.HorizontalPoint_Geo{Geo: geo}}
	near := &pb.NearPoint{Point: &pb.NearPoint_Horizontal{Horizontal: point}, K: 10, RadiusM: proto.Float64(100)}
	response, err := pb.NewLocateServiceClient(b.channel).Locate(ctx, &pb.LocateRequest{
		Criterion: &pb.LocateRequest_NearPoint{NearPoint: near}, Filter: notes,
	})
	ids := []string{}
	for _, found := range response.GetAnchors() {
		ids = append(ids, found.GetAnchor().GetId())
	}
	return ids, err
}

func (b backend) mintToken(ctx context.Context, query url.Values) (any, error) {
	// A real backend takes the user from its own sign-in.
	request := &pb.CreateTokenRequest{OwnSubject: query.Get("user")}
	response, err := pb.NewTokenServiceClient(b.channel).CreateToken(ctx, request)
	return response.GetToken(), err
}

func (b backend) watch(ctx context.Context) error {
	resumeToken := ""
	for {
		trailers, err := b.readStream(ctx, &resumeToken)
		switch trailer(trailers, "anchorhold-reason") {
		case "RESUME_TOKEN_EXPIRED", "RESUME_TOKEN_LOST", "WATCH_FELL_BEHIND":
			resumeToken = ""
		default:
			if !waitToRetry(err, trailers) {
				return err
			}
		}
	}
}

// readStream prints the events of one stream until it fails, and advances the resume token.
func (b backend) readStream(ctx context.Context, resumeToken *string) (metadata.MD, error) {
	request := &pb.WatchRequest{Filter: notes, IncludeExisting: true, ResumeToken: *resumeToken}
	stream, err := pb.NewWatchServiceClient(b.channel).Watch(ctx, request)
	if err != nil {
		return nil, err
	}
	for {
		response, err := stream.Recv()
		if err != nil {
			return stream.Trailer(), err
		}
		if *resumeToken == "" {
			fmt.Println("RESET") // Empty your copy: all notes follow.
		}
		for _, event := range response.Events {
			fmt.Println(event.Type, event.GetAnchor().GetId())
		}
		*resumeToken = response.ResumeToken
	}
}

func (b backend) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	route := map[string]func(context.Context, url.Values) (any, error){
		"POST /create": b.create, "POST /search": b.search, "POST /token": b.mintToken,
	}[request.Method+" "+request.URL.Path]
	if route == nil {
		http.NotFound(response, request)
		return
	}
	switch body, err := route(withKey(request.Context()), request.URL.Query()); status.Code(err) {
	case codes.OK:
		json.NewEncoder(response).Encode(body)
	case codes.InvalidArgument:
		http.Error(response, err.Error(), http.StatusBadRequest)
	default:
		http.Error(response, err.Error(), http.StatusBadGateway)
	}
}

func env(name, fallback string) string {
	if value := os.Getenv(name); value != "" {
		return value
	}
	return fallback
}

func must[T any](value T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return value
}

func main() {
	b := backend{must(connect())}
	listener := must(net.Listen("tcp", "127.0.0.1:"+env("PORT", "8080")))
	fmt.Println("listening on", listener.Addr())
	go func() { log.Fatal(http.Serve(listener, b)) }()
	log.Fatal(b.watch(withKey(context.Background())))
}
