// Package driver implements the services of the Container Storage Interface (CSI), version 1.13.
//
// What CSI calls a volume is called a claim here, because in Holdfast it is an export of a volume.
// A claim's ID is the export's path, and a snapshot's ID is PATH@NAME. The driver has no state:
// each call reads what exists and takes the steps that are missing, so it can be repeated after any
// failure, also by another process.
package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net"
	"os"
	"path"
	"strings"
	"sync"
	"time"

	"holdfast/client/api"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Server serves the identity service, and the other services that are set.
type Server struct {
	csi.UnimplementedIdentityServer

	Name, Version string
	Socket        string
	Controller    *Controller
	Node          *Node
	Log           *slog.Logger
}

// Serve answers calls until ctx is done. It abandons the calls in progress, which their callers
// repeat.
func (s *Server) Serve(ctx context.Context) error {
	if err := os.Remove(s.Socket); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("remove the previous socket: %w", err)
	}
	listener, err := net.Listen("unix", s.Socket)
	if err != nil {
		return fmt.Errorf("listen for CSI calls: %w", err)
	}

	server := grpc.NewServer(grpc.UnaryInterceptor(s.logCall))
	csi.RegisterIdentityServer(server, s)
	if s.Controller != nil {
		csi.RegisterControllerServer(server, s.Controller)
	}
	if s.Node != nil {
		csi.RegisterNodeServer(server, s.Node)
	}

	s.Log.Info("the driver has started", "name", s.Name, "version", s.Version, "socket", s.Socket)
	unregister := context.AfterFunc(ctx, server.Stop)
	defer unregister()
	err = server.Serve(listener)
	if ctx.Err() == nil {
		return fmt.Errorf("serve CSI calls: %w", err)
	}
	return nil
}

// logCall is a gRPC interceptor. It logs every call that fails, and successful calls that name a
// claim or snapshot, except for the Get methods.
func (s *Server) logCall(
	ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler,
) (any, error) {
	began := time.Now()
	// The controller decides by what it reads whether a claim has been provisioned or deleted.
	if strings.Contains(info.FullMethod, ".Controller/") {
		ctx = api.RequireCurrent(ctx)
	}
	resp, err := handle(ctx, req)

	method := path.Base(info.FullMethod)
	subject := ""
	switch r := req.(type) {
	case interface{ GetName() string }:
		subject = r.GetName()
	case interface{ GetVolumeId() string }:
		subject = r.GetVolumeId()
	case *csi.DeleteSnapshotRequest:
		subject = r.GetSnapshotId()
	}

	isChange := subject != "" && !strings.Contains(method, "Get")
	if err != nil {
		s.Log.Warn("a call failed", "method", method, "subject", subject, "err", err)
	} else if isChange {
		s.Log.Info("a call succeeded", "method", method, "subject", subject, "took", time.Since(began).String())
	}
	return resp, err
}

// GetPluginInfo implements csi.IdentityServer.
func (s *Server) GetPluginInfo(context.Context, *csi.GetPluginInfoRequest) (*csi.GetPluginInfoResponse, error) {
	return &csi.GetPluginInfoResponse{Name: s.Name, VendorVersion: s.Version}, nil
}

// GetPluginCapabilities implements csi.IdentityServer.
func (s *Server) GetPluginCapabilities(
	context.Context, *csi.GetPluginCapabilitiesRequest,
) (*csi.GetPluginCapabilitiesResponse, error) {
	controller := &csi.PluginCapability_Service{Type: csi.PluginCapability_Service_CONTROLLER_SERVICE}
	expansion := &csi.PluginCapability_VolumeExpansion{Type: csi.PluginCapability_VolumeExpansion_ONLINE}
	return &csi.GetPluginCapabilitiesResponse{Capabilities: []*csi.PluginCapability{
		{Type: &csi.PluginCapability_Service_{Service: controller}},
		{Type: &csi.PluginCapability_VolumeExpansion_{VolumeExpansion: expansion}},
	}}, nil
}

// Probe succeeds even if the cluster is unreachable. Otherwise the sidecars would not start, and no
// event would tell users why their claims are pending.
func (s *Server) Probe(context.Context, *csi.ProbeRequest) (*csi.ProbeResponse, error) {
	return &csi.ProbeResponse{}, nil
}

// inFlight holds the keys of the calls in progress.
type inFlight struct{ keys sync.Map }

// do calls f. If another call with the key is in progress, it returns the code Aborted instead,
// without waiting.
func (in *inFlight) do(key string, f func() error) error {
	if _, busy := in.keys.LoadOrStore(key, nil); busy {
		return status.Errorf(codes.Aborted, "another operation on %s is still in progress", key)
	}
	defer in.keys.Delete(key)
	return f()
}

func invalid(format string, args ...any) error {
	return status.Errorf(codes.InvalidArgument, format, args...)
}

func missing(what string) error { return invalid("the request needs %s", what) }
