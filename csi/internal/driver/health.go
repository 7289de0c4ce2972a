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

// health returns a function that assesses the claim with an ID.
func (v volume) health(ctx context.Context) (func(id string) *csi.VolumeHealth, error) {
	h, err := v.api.Health(ctx, v.name)
	if api.HTTPStatus(err) == http.StatusServiceUnavailable {
		return func(id string) *csi.VolumeHealth { return inaccessible(id, "NotServed", err) }, nil
	}
	return func(id string) *csi.VolumeHealth { return assess(id, &h) }, err
}

func inaccessible(id, reason string, err error) *csi.VolumeHealth {
	return &csi.VolumeHealth{VolumeId: id, HealthStatuses: []*csi.VolumeHealth_VolumeHealthEntry{
		{Status: csi.VolumeHealthErrorType_INACCESSIBLE, Reason: reason, Message: err.Error()},
	}}
}

func assess(id string, h *api.Health) *csi.VolumeHealth {
	result := &csi.VolumeHealth{VolumeId: id}
	add := func(kind csi.VolumeHealthErrorType, reason, text string) {
		result.HealthStatuses = append(result.HealthStatuses, &csi.VolumeHealth_VolumeHealthEntry{Status: kind, Reason: reason, Message: text + ": see `holdfast status`"})
	}
	if i := slices.IndexFunc(h.LostFiles, func(f api.LostFile) bool { return strings.HasPrefix(f.Path, id+"/") }); i >= 0 {
		add(csi.VolumeHealthErrorType_DATA_LOSS, "DamagedFiles", "no copy of "+h.LostFiles[i].Path+" is intact")
	}
	if len(h.Lagging) > 0 {
		add(csi.VolumeHealthErrorType_DEGRADED, "ReducedRedundancy", "not in sync: "+strings.Join(h.Lagging, ", "))
	} else if h.Complete < h.Copies {
		add(csi.VolumeHealthErrorType_DEGRADED, "ReducedRedundancy", fmt.Sprintf("only %d of %d copies exist", h.Complete, h.Copies))
	}
	if h.AvailableBytes < minBytes {
		add(csi.VolumeHealthErrorType_DEGRADED, "VolumeFull", "the Holdfast volume is full")
	}
	return result
}

// ControllerGetVolumeHealth implements csi.ControllerServer.
func (c *Controller) ControllerGetVolumeHealth(ctx context.Context, req *csi.ControllerGetVolumeHealthRequest) (*csi.ControllerGetVolumeHealthResponse, error) {
	if req.GetVolumeId() == "" {
		return nil, missing("a volume ID")
	}
	return call(ctx, c, func(ctx context.Context, v volume) (*csi.ControllerGetVolumeHealthResponse, error) {
		if _, err := v.api.Export(ctx, v.name, api.PathOptions{Path: req.GetVolumeId()}); err != nil { // it needs no leader
			return nil, err
		}
		of, err := v.health(ctx)
		return &csi.ControllerGetVolumeHealthResponse{VolumeHealth: of(req.GetVolumeId())}, err
	})
}

// ControllerListVolumeHealth lists the claims that have a problem.
func (c *Controller) ControllerListVolumeHealth(ctx context.Context, req *csi.ControllerListVolumeHealthRequest) (*csi.ControllerListVolumeHealthResponse, error) {
	return call(ctx, c, func(ctx context.Context, v volume) (*csi.ControllerListVolumeHealthResponse, error) {
		claims, err := v.list(ctx)
		if err != nil {
			return nil, err
		}
		of, err := v.health(ctx)
		if err != nil {
			return nil, err
		}
		var troubled []*csi.VolumeHealth
		for _, e := range claims {
			if h := of(e.Path); len(h.GetHealthStatuses()) > 0 {
				troubled = append(troubled, h)
			}
		}
		part, next, err := page(req, troubled, (*csi.VolumeHealth).GetVolumeId)
		return &csi.ControllerListVolumeHealthResponse{Entries: part, NextToken: next}, err
	})
}
