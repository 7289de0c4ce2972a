package driver

import (
	"context"

	"github.com/container-storage-interface/spec/lib/go/csi"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"holdfast/client"
	"holdfast/csi/internal/backend"
)

// Controller implements csi.ControllerServer.
type Controller struct {
	csi.UnimplementedControllerServer
	cluster *backend.Cluster
	changes inFlight
}

// NewController returns a Controller for the claims of one volume.
func NewController(cluster *backend.Cluster) *Controller { return &Controller{cluster: cluster} }

// onAnyNode runs an idempotent operation on a node that can serve it.
func onAnyNode[T any](
	ctx context.Context, c *Controller, op func(context.Context, volume) (T, error),
) (result T, err error) {
	err = c.cluster.Do(ctx, func(ctx context.Context, api *client.Client) (err error) {
		result, err = op(ctx, volume{api: api, name: c.cluster.Volume})
		return err
	})
	return result, err
}

// change is like onAnyNode, but fails with the code Aborted while another call with the same key is
// in progress. The key is the ID of the claim, or the name of the snapshot, that op modifies.
func change[T any](
	ctx context.Context, c *Controller, key string, op func(context.Context, volume) (T, error),
) (result T, err error) {
	err = c.changes.do(key, func() (err error) {
		result, err = onAnyNode(ctx, c, op)
		return err
	})
	return result, err
}

// ControllerGetCapabilities implements csi.ControllerServer.
func (c *Controller) ControllerGetCapabilities(
	context.Context, *csi.ControllerGetCapabilitiesRequest,
) (*csi.ControllerGetCapabilitiesResponse, error) {
	supported := []csi.ControllerServiceCapability_RPC_Type{
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_VOLUME,
		csi.ControllerServiceCapability_RPC_CLONE_VOLUME,
		csi.ControllerServiceCapability_RPC_EXPAND_VOLUME,
		csi.ControllerServiceCapability_RPC_GET_VOLUME,
		csi.ControllerServiceCapability_RPC_LIST_VOLUMES,
		csi.ControllerServiceCapability_RPC_GET_CAPACITY,
		csi.ControllerServiceCapability_RPC_CREATE_DELETE_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_GET_SNAPSHOT,
		csi.ControllerServiceCapability_RPC_LIST_SNAPSHOTS,
		csi.ControllerServiceCapability_RPC_GET_VOLUME_HEALTH,
		csi.ControllerServiceCapability_RPC_LIST_VOLUME_HEALTH,
	}

	resp := &csi.ControllerGetCapabilitiesResponse{}
	for _, rpc := range supported {
		resp.Capabilities = append(resp.Capabilities, &csi.ControllerServiceCapability{
			Type: &csi.ControllerServiceCapability_Rpc{Rpc: &csi.ControllerServiceCapability_RPC{Type: rpc}},
		})
	}
	return resp, nil
}

func describeClaim(export client.Export) *csi.Volume {
	return &csi.Volume{VolumeId: export.Path, CapacityBytes: int64(export.Quota.Size)}
}

// CreateVolume implements csi.ControllerServer.
func (c *Controller) CreateVolume(
	ctx context.Context, req *csi.CreateVolumeRequest,
) (*csi.CreateVolumeResponse, error) {
	want, err := exportFor(req)
	if err != nil {
		return nil, err
	}

	var have client.Export
	err = c.changes.do(want.Path, func() (err error) {
		have, err = c.createOrAbandon(ctx, want, req.GetCapacityRange())
		return err
	})

	created := describeClaim(have)
	created.ContentSource = req.GetVolumeContentSource()
	return &csi.CreateVolumeResponse{Volume: created}, err
}

// createOrAbandon creates a claim. After a final refusal, it cleans up what the attempt has left.
func (c *Controller) createOrAbandon(
	ctx context.Context, want client.Export, sizes *csi.CapacityRange,
) (client.Export, error) {
	have, err := onAnyNode(ctx, c, func(ctx context.Context, v volume) (client.Export, error) {
		return v.create(ctx, want, sizes)
	})
	code := status.Code(err)
	willBeRepeated := code == codes.Aborted || code == codes.Unavailable
	if code == codes.OK || willBeRepeated {
		return have, err
	}

	// A failure to clean up takes precedence, because no further call follows a final refusal.
	abandon := func(ctx context.Context, v volume) (any, error) { return nil, v.abandon(ctx, want) }
	if _, abandonErr := onAnyNode(ctx, c, abandon); abandonErr != nil {
		return have, abandonErr
	}
	return have, err
}

// DeleteVolume implements csi.ControllerServer.
func (c *Controller) DeleteVolume(
	ctx context.Context, req *csi.DeleteVolumeRequest,
) (*csi.DeleteVolumeResponse, error) {
	if req.GetVolumeId() == "" {
		return nil, missing("a volume ID")
	}

	return change(ctx, c, req.GetVolumeId(), func(ctx context.Context, v volume) (*csi.DeleteVolumeResponse, error) {
		err := v.delete(ctx, req.GetVolumeId())
		return &csi.DeleteVolumeResponse{}, err
	})
}

// ControllerExpandVolume raises a claim's quota, which its mounts see at once.
func (c *Controller) ControllerExpandVolume(
	ctx context.Context, req *csi.ControllerExpandVolumeRequest,
) (*csi.ControllerExpandVolumeResponse, error) {
	if req.GetVolumeId() == "" || req.GetCapacityRange() == nil {
		return nil, missing("a volume ID and a size")
	}
	size, err := sizeFor(req.GetCapacityRange())
	if err != nil {
		return nil, err
	}

	expand := func(ctx context.Context, v volume) (*csi.ControllerExpandVolumeResponse, error) {
		quota, err := v.expand(ctx, req.GetVolumeId(), size)
		return &csi.ControllerExpandVolumeResponse{CapacityBytes: int64(quota)}, err
	}
	return change(ctx, c, req.GetVolumeId(), expand)
}

// ControllerGetVolume implements csi.ControllerServer.
func (c *Controller) ControllerGetVolume(
	ctx context.Context, req *csi.ControllerGetVolumeRequest,
) (*csi.ControllerGetVolumeResponse, error) {
	found, err := c.get(ctx, req.GetVolumeId())
	if err != nil {
		return nil, err
	}
	return &csi.ControllerGetVolumeResponse{
		Volume: describeClaim(found.config.Export),
		Status: &csi.ControllerGetVolumeResponse_VolumeStatus{},
	}, nil
}

func (c *Controller) get(ctx context.Context, id string) (claim, error) {
	if id == "" {
		return claim{}, missing("a volume ID")
	}
	return onAnyNode(ctx, c, func(ctx context.Context, v volume) (claim, error) { return v.get(ctx, id) })
}

// ValidateVolumeCapabilities implements csi.ControllerServer.
func (c *Controller) ValidateVolumeCapabilities(
	ctx context.Context, req *csi.ValidateVolumeCapabilitiesRequest,
) (*csi.ValidateVolumeCapabilitiesResponse, error) {
	if len(req.GetVolumeCapabilities()) == 0 {
		return nil, missing("capabilities")
	}
	if _, err := c.get(ctx, req.GetVolumeId()); err != nil {
		return nil, err
	}

	// In CSI, an unsupported capability is not an error, but a response without a confirmation.
	if err := checkCapabilities(req.GetVolumeCapabilities()...); err != nil {
		return &csi.ValidateVolumeCapabilitiesResponse{Message: status.Convert(err).Message()}, nil
	}
	return &csi.ValidateVolumeCapabilitiesResponse{
		Confirmed: &csi.ValidateVolumeCapabilitiesResponse_Confirmed{VolumeCapabilities: req.GetVolumeCapabilities()},
	}, nil
}

// ListVolumes implements csi.ControllerServer.
func (c *Controller) ListVolumes(ctx context.Context, req *csi.ListVolumesRequest) (*csi.ListVolumesResponse, error) {
	claims, err := onAnyNode(ctx, c, func(ctx context.Context, v volume) ([]client.Export, error) {
		return v.list(ctx)
	})
	if err != nil {
		return nil, err
	}

	claimID := func(export client.Export) string { return export.Path }
	part, nextToken, err := selectPage(req, claims, claimID)
	if err != nil {
		return &csi.ListVolumesResponse{}, err
	}

	resp := &csi.ListVolumesResponse{NextToken: nextToken}
	for _, export := range part {
		resp.Entries = append(resp.Entries, &csi.ListVolumesResponse_Entry{Volume: describeClaim(export)})
	}
	return resp, nil
}

// GetCapacity implements csi.ControllerServer.
func (c *Controller) GetCapacity(ctx context.Context, _ *csi.GetCapacityRequest) (*csi.GetCapacityResponse, error) {
	return onAnyNode(ctx, c, func(ctx context.Context, v volume) (*csi.GetCapacityResponse, error) {
		health, err := v.api.Health(ctx, v.name)
		return &csi.GetCapacityResponse{AvailableCapacity: int64(health.AvailableBytes)}, err
	})
}
