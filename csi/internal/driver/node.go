package driver

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net/netip"
	"os"
	"strconv"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"golang.org/x/sync/singleflight"
	"golang.org/x/sys/unix"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/csi/internal/relay"
)

// Node implements csi.NodeServer. It mounts a claim directly for each pod. All mounts of a machine
// share one connection, so staging would save nothing.
type Node struct {
	csi.UnimplementedNodeServer
	id      string
	relay   netip.AddrPort
	mounter Mounter
	pings   singleflight.Group
	// System calls block while the volume is down. To keep repeated calls from piling up, changes
	// admits one mount or unmount at a time for each target path, and queries admits one statfs.
	changes, queries inFlight
}

// NewNode returns the Node for a machine whose relay has the given address.
func NewNode(id string, relayAddress netip.AddrPort, mounter Mounter) *Node {
	return &Node{id: id, relay: relayAddress, mounter: mounter}
}

// NodeGetInfo implements csi.NodeServer.
func (n *Node) NodeGetInfo(context.Context, *csi.NodeGetInfoRequest) (*csi.NodeGetInfoResponse, error) {
	return &csi.NodeGetInfoResponse{NodeId: n.id}, nil
}

// NodeGetCapabilities implements csi.NodeServer.
func (n *Node) NodeGetCapabilities(
	context.Context, *csi.NodeGetCapabilitiesRequest,
) (*csi.NodeGetCapabilitiesResponse, error) {
	supported := []csi.NodeServiceCapability_RPC_Type{
		csi.NodeServiceCapability_RPC_GET_VOLUME_STATS,
		csi.NodeServiceCapability_RPC_GET_VOLUME_HEALTH,
		csi.NodeServiceCapability_RPC_GET_STORAGE_HEALTH,
		// With this capability, the kubelet leaves fsGroup to the driver.
		csi.NodeServiceCapability_RPC_VOLUME_MOUNT_GROUP,
	}

	resp := &csi.NodeGetCapabilitiesResponse{}
	for _, rpc := range supported {
		resp.Capabilities = append(resp.Capabilities, &csi.NodeServiceCapability{
			Type: &csi.NodeServiceCapability_Rpc{Rpc: &csi.NodeServiceCapability_RPC{Type: rpc}},
		})
	}
	return resp, nil
}

// source returns a claim's name in the mount table, such as 127.0.0.1:/claims/NAME.
func (n *Node) source(id string) string { return n.relay.Addr().String() + ":" + id }

// ping calls relay.Ping, once for all the pods that start together.
func (n *Node) ping(ctx context.Context) error {
	// All callers share one key and one result, so the first one must not cancel the call.
	_, err, _ := n.pings.Do("", func() (any, error) { return nil, relay.Ping(context.WithoutCancel(ctx), n.relay) })
	return err
}

// NodePublishVolume implements csi.NodeServer.
func (n *Node) NodePublishVolume(
	ctx context.Context, req *csi.NodePublishVolumeRequest,
) (*csi.NodePublishVolumeResponse, error) {
	id := req.GetVolumeId()
	target := req.GetTargetPath()
	capability := req.GetVolumeCapability()
	if id == "" || target == "" {
		return nil, missing("a volume ID and a target path")
	}
	if err := checkCapabilities(capability); err != nil {
		return nil, err
	}

	// Mounting a directory above the claims would expose all of them to the pod.
	holdsClaims := id == "/" || id+"/" == claimsDir
	if !isPath(id) || holdsClaims {
		return nil, status.Errorf(codes.NotFound,
			"the volume handle %q must be the path of an export, such as /data, that holds no claims", id)
	}

	options, _ := parseMountOptions(capability.GetMount().GetMountFlags()) // They were just checked.
	mode := capability.GetAccessMode().GetMode()
	readerOnly := mode == csi.VolumeCapability_AccessMode_MULTI_NODE_READER_ONLY ||
		mode == csi.VolumeCapability_AccessMode_SINGLE_NODE_READER_ONLY
	if req.GetReadonly() || readerOnly {
		options.flags |= unix.MS_RDONLY
	}

	// The group is the pod's fsGroup. It is empty if the pod has none.
	group := capability.GetMount().GetVolumeMountGroup()
	gid, err := strconv.ParseUint(group, 10, 31)
	if group != "" && err != nil {
		return nil, invalid("the group %q is not a number", group)
	}

	err = n.changes.do(target, func() error {
		created, err := n.mount(ctx, id, target, options)
		if err != nil {
			return err
		}
		appliesGroup := group != "" && !options.readOnly()
		if !appliesGroup {
			return nil
		}

		if err := giveToGroup(target, uint32(gid)); err != nil {
			// The kubelet does not unpublish after a failure. The mount of an earlier call stays,
			// because a pod may be using it.
			var unmountErr error
			if created {
				unmountErr = n.unmount(target)
			}
			return status.Errorf(codes.Internal,
				"apply fsGroup to %s, which needs the export options rw and no_root_squash: %v",
				id, errors.Join(err, unmountErr))
		}
		return nil
	})
	return &csi.NodePublishVolumeResponse{}, err
}

// mount mounts a claim at target, unless it is mounted there already. created reports whether this
// call has made the mount.
func (n *Node) mount(ctx context.Context, id, target string, options mountOptions) (created bool, _ error) {
	want := Mount{Source: n.source(id), ReadOnly: options.readOnly()}
	have, err := n.mounter.Mounted(target)
	switch {
	case err != nil:
		return false, status.Error(codes.Internal, err.Error())
	case have != nil && *have != want:
		return false, status.Errorf(codes.AlreadyExists, "%s has another mount: %+v", target, *have)
	case have != nil:
		return false, nil
	}

	// Without a leader, mount(2) would block, and the pod's events would not say why.
	if err := n.ping(ctx); err != nil {
		return false, status.Error(codes.Unavailable, err.Error())
	}

	if err := os.MkdirAll(target, 0o750); err != nil {
		return false, status.Errorf(codes.Internal, "create the mount point: %v", err)
	}
	data := fmt.Sprintf("%s,proto=tcp,sec=sys,addr=%s,clientaddr=%[2]s,port=%d",
		strings.Join(options.data, ","), n.relay.Addr(), n.relay.Port())
	if err := n.mounter.Mount(want.Source, target, options.flags, data); err != nil {
		_ = unix.Rmdir(target) // An empty directory does no harm.
		return false, mountFailure(id, data, err)
	}
	return true, nil
}

// mountFailure turns an error of mount(2) into a gRPC status with a remedy. id is the claim's ID,
// and data holds the options that were passed to the kernel.
func mountFailure(id, data string, err error) error {
	code := codes.Internal
	remedy := "see this node's kernel log"
	switch err {
	case unix.ENOENT, unix.EACCES, unix.EPERM:
		code = codes.NotFound
		remedy = "check with `holdfast export list` that the export exists and admits this node with the option " +
			"insecure, and that this node mounts the volume only through the driver"
	case unix.ENODEV, unix.EPROTONOSUPPORT:
		code = codes.FailedPrecondition
		remedy = "install the kernel modules nfs and nfsv4 on this node"
	case unix.EINVAL:
		code = codes.InvalidArgument
		remedy = "correct the mountOptions of the PersistentVolume"
	}
	return status.Errorf(code, "mount %s with %s: %v; %s", id, data, err, remedy)
}

// giveToGroup applies fsGroup to a claim's top directory. New files inherit the group from there.
func giveToGroup(dir string, gid uint32) error {
	const bits = unix.S_ISGID | unix.S_IRWXG
	var stat unix.Stat_t
	if err := unix.Stat(dir, &stat); err != nil {
		return err
	}
	if stat.Gid == gid && stat.Mode&bits == bits {
		return nil
	}

	const keepOwner = -1
	if err := unix.Chown(dir, keepOwner, int(gid)); err != nil {
		return err
	}
	permissions := stat.Mode &^ unix.S_IFMT
	return unix.Chmod(dir, permissions|bits)
}

// NodeUnpublishVolume implements csi.NodeServer.
func (n *Node) NodeUnpublishVolume(
	_ context.Context, req *csi.NodeUnpublishVolumeRequest,
) (*csi.NodeUnpublishVolumeResponse, error) {
	target := req.GetTargetPath()
	if req.GetVolumeId() == "" || target == "" {
		return nil, missing("a volume ID and a target path")
	}

	err := n.changes.do(target, func() error {
		if err := n.unmount(target); err != nil {
			return status.Errorf(codes.Internal, "unmount %s: %v", target, err)
		}
		return nil
	})
	return &csi.NodeUnpublishVolumeResponse{}, err
}

// unmount unmounts and removes target. Either may have been done already.
func (n *Node) unmount(target string) error {
	err := n.mounter.Unmount(target)
	notMounted := errors.Is(err, unix.EINVAL)
	if err == nil || notMounted {
		err = unix.Rmdir(target)
	}
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

// statfs calls statfs(2) on the claim with the given ID, which is mounted at target. The error's
// code is NotFound if the claim is not mounted there, Aborted if an earlier query has not returned
// yet, and Internal if the query fails.
func (n *Node) statfs(id, target string) (stat unix.Statfs_t, err error) {
	failed := func(err error) error {
		return status.Errorf(codes.Internal, "query %s: %v; check `holdfast export list`, and restart the pod", id, err)
	}

	err = n.queries.do(target, func() error {
		mount, err := n.mounter.Mounted(target)
		if err != nil {
			return failed(err)
		}
		if mount == nil || mount.Source != n.source(id) {
			return status.Errorf(codes.NotFound, "%s is not mounted at %s", id, target)
		}

		if err := unix.Statfs(target, &stat); err != nil {
			return failed(err)
		}
		return nil
	})
	return stat, err
}

// NodeGetVolumeStats returns a claim's quota and usage.
func (n *Node) NodeGetVolumeStats(
	_ context.Context, req *csi.NodeGetVolumeStatsRequest,
) (*csi.NodeGetVolumeStatsResponse, error) {
	if req.GetVolumeId() == "" || req.GetVolumePath() == "" {
		return nil, missing("a volume ID and a path")
	}

	stat, err := n.statfs(req.GetVolumeId(), req.GetVolumePath())
	return &csi.NodeGetVolumeStatsResponse{Usage: []*csi.VolumeUsage{
		{
			Unit:      csi.VolumeUsage_BYTES,
			Total:     int64(stat.Blocks) * stat.Bsize,
			Used:      int64(stat.Blocks-stat.Bfree) * stat.Bsize,
			Available: int64(stat.Bavail) * stat.Bsize,
		},
		{
			Unit:      csi.VolumeUsage_INODES,
			Total:     int64(stat.Files),
			Used:      int64(stat.Files - stat.Ffree),
			Available: int64(stat.Ffree),
		},
	}}, err
}

// NodeGetVolumeHealth reports whether pods on this machine can use a claim.
func (n *Node) NodeGetVolumeHealth(
	ctx context.Context, req *csi.NodeGetVolumeHealthRequest,
) (*csi.NodeGetVolumeHealthResponse, error) {
	id := req.GetVolumeId()
	switch {
	case id == "":
		return nil, missing("a volume ID")
	case !isPath(id):
		return nil, status.Errorf(codes.NotFound, "%q is not the path of an export", id)
	}

	health := &csi.VolumeHealth{VolumeId: id}
	if err := n.ping(ctx); err != nil {
		health = inaccessible(id, "Unreachable", err)
	} else if _, err := n.statfs(id, req.GetVolumePublishPath()); status.Code(err) == codes.Internal {
		// The other codes only mean that nothing is mounted there, or that a query is in progress.
		health = inaccessible(id, "BrokenMount", errors.New(status.Convert(err).Message()))
	}
	return &csi.NodeGetVolumeHealthResponse{VolumeHealth: health}, nil
}

// NodeGetStorageHealth reports whether this machine reaches the volume's leader.
func (n *Node) NodeGetStorageHealth(
	ctx context.Context, _ *csi.NodeGetStorageHealthRequest,
) (*csi.NodeGetStorageHealthResponse, error) {
	resp := &csi.NodeGetStorageHealthResponse{}
	if err := n.ping(ctx); err != nil {
		resp.BackendHealth = []*csi.NodeGetStorageHealthResponse_StorageBackendHealth{
			{Status: csi.StorageHealthErrorType_STORAGE_UNREACHABLE, Reason: "Unreachable", Message: err.Error()},
		}
	}
	return resp, nil
}
