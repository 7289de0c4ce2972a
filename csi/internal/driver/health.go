package driver

import (
	"context"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"github.com/container-storage-interface/spec/lib/go/csi"

	"holdfast/client/api"
)

// health queries the volume once, and returns a function that gives the health of any claim in it.
// If the volume is not served, there is no error, and the function reports every claim as
// inaccessible. The function is never nil, even with an error.
func (v volume) health(ctx context.Context) (func(id string) *csi.VolumeHealth, error) {
	health, err := v.api.Health(ctx, v.name)
	if api.HTTPStatus(err) == http.StatusServiceUnavailable {
		return func(id string) *csi.VolumeHealth { return inaccessible(id, "NotServed", err) }, nil
	}
	return func(id string) *csi.VolumeHealth { return assess(id, &health) }, err
}

func inaccessible(id, reason string, err error) *csi.VolumeHealth {
	return &csi.VolumeHealth{VolumeId: id, HealthStatuses: []*csi.VolumeHealth_VolumeHealthEntry{
		{Status: csi.VolumeHealthErrorType_INACCESSIBLE, Reason: reason, Message: err.Error()},
	}}
}

// assess returns the problems of the volume that affect the claim with an ID.
func assess(id string, health *api.Health) *csi.VolumeHealth {
	result := &csi.VolumeHealth{VolumeId: id}
	add := func(kind csi.VolumeHealthErrorType, reason, text string) {
		result.HealthStatuses = append(result.HealthStatuses, &csi.VolumeHealth_VolumeHealthEntry{
			Status:  kind,
			Reason:  reason,
			Message: text + ": see `holdfast status`",
		})
	}

	inClaim := func(file api.LostFile) bool { return strings.HasPrefix(file.Path, id+"/") }
	if i := slices.IndexFunc(health.LostFiles, inClaim); i >= 0 {
		add(csi.VolumeHealthErrorType_DATA_LOSS, "DamagedFiles", "no copy of "+health.LostFiles[i].Path+" is intact")
	}
	if len(health.Lagging) > 0 {
		add(csi.VolumeHealthErrorType_DEGRADED, "ReducedRedundancy", "not in sync: "+strings.Join(health.Lagging, ", "))
	} else if health.Complete < health.Copies {
		text := fmt.Sprintf("only %d of %d copies exist", health.Complete, health.Copies)
		add(csi.VolumeHealthErrorType_DEGRADED, "ReducedRedundancy", text)
	}
	if health.AvailableBytes < minBytes {
		add(csi.VolumeHealthErrorType_DEGRADED, "VolumeFull", "the Holdfast volume is full")
	}
	return result
}

// ControllerGetVolumeHealth implements csi.ControllerServer.
func (c *Controller) ControllerGetVolumeHealth(
	ctx context.Context, req *csi.ControllerGetVolumeHealthRequest,
) (*csi.ControllerGetVolumeHealthResponse, error) {
	if req.GetVolumeId() == "" {
		return nil, missing("a volume ID")
	}

	return onAnyNode(ctx, c, func(ctx context.Context, v volume) (*csi.ControllerGetVolumeHealthResponse, error) {
		// Unlike get, this check for the claim's existence needs no leader.
		if _, err := v.api.Export(ctx, v.name, api.PathOptions{Path: req.GetVolumeId()}); err != nil {
			return nil, err
		}
		healthOf, err := v.health(ctx)
		return &csi.ControllerGetVolumeHealthResponse{VolumeHealth: healthOf(req.GetVolumeId())}, err
	})
}

// ControllerListVolumeHealth lists the claims that have a problem.
func (c *Controller) ControllerListVolumeHealth(
	ctx context.Context, req *csi.ControllerListVolumeHealthRequest,
) (*csi.ControllerListVolumeHealthResponse, error) {
	return onAnyNode(ctx, c, func(ctx context.Context, v volume) (*csi.ControllerListVolumeHealthResponse, error) {
		claims, err := v.list(ctx)
		if err != nil {
			return nil, err
		}
		healthOf, err := v.health(ctx)
		if err != nil {
			return nil, err
		}

		var troubled []*csi.VolumeHealth
		for _, export := range claims {
			if health := healthOf(export.Path); len(health.GetHealthStatuses()) > 0 {
				troubled = append(troubled, health)
			}
		}

		part, next, err := selectPage(req, troubled, (*csi.VolumeHealth).GetVolumeId)
		return &csi.ControllerListVolumeHealthResponse{Entries: part, NextToken: next}, err
	})
}
