package workflow

import (
	"context"
	"fmt"
	"maps"
	"net/http"
	"slices"

	"holdfast/client/api"
	"holdfast/internal/admin/apiserver"
	"holdfast/internal/admin/peerapi"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/wire/exportfs"
)

// checkMayRefer returns an error if the caller is not allowed to give an export its referral. old
// is nil for a new export. The check must precede all that could reveal another volume's exports.
func checkMayRefer(ctx context.Context, old, export *config.Export) error {
	unchanged := export.Refer == "" || (old != nil && old.Refer == export.Refer)
	if !unchanged && apiserver.CallerOf(ctx).Party == cluster.PartyProvisioner {
		return api.Errorf(http.StatusForbidden,
			"a provisioner cannot add a referral, because its rights end at its own volume")
	}
	return nil
}

// referralWarnings describes the referrals that lead nowhere in next, unless they did so in old.
// They are no error, because the directory or the clients may be added later.
func (w Volumes) referralWarnings(ctx context.Context, old, next *config.Spec) (warnings []string) {
	type past struct{ admittedNone bool }
	known := map[string]past{}
	for _, link := range old.Links() {
		known[link.String()] = past{admittedNone: link.AdmitsNone()}
	}

	// These are the new links to directories that no export creates, by their volume.
	toDirectories := map[string][]config.Link{}
	for _, link := range next.Links() {
		before, existed := known[link.String()]
		if link.AdmitsNone() && !before.admittedNone {
			warnings = append(warnings, fmt.Sprintf("%v, but the export %s there admits none of the referral's "+
				"clients; add them to that export", link, link.Export.Path))
		}
		volume, path := link.Referral.Target()
		createsPath := func(e config.Export) bool { return e.Path == path || exportfs.IsBelow(e.Path, path) }
		if !existed && !slices.ContainsFunc(next.Volume(volume).Exports, createsPath) {
			toDirectories[volume] = append(toDirectories[volume], link)
		}
	}

	for _, volume := range slices.Sorted(maps.Keys(toDirectories)) {
		links := toDirectories[volume]
		missing := namesOf(links, targetPath)
		if old.Volume(volume) != nil {
			missing = w.missingPaths(ctx, volume, missing)
		} else if next.Volume(volume).Adopt != "" {
			continue
		}

		for _, link := range links {
			if slices.Contains(missing, targetPath(link)) {
				warnings = append(warnings, fmt.Sprintf("%v, but that directory does not exist; "+
					"create it from a client, or correct the path", link))
			}
		}
	}
	return warnings
}

func targetPath(link config.Link) string {
	_, path := link.Referral.Target()
	return path
}

// missingPaths returns those of the paths that a volume is known to lack.
func (w Volumes) missingPaths(ctx context.Context, volume string, paths []string) []string {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()

	// The configuration must remain changeable while the volume is down.
	missing, _ := onLeader(ctx, w.Env, peerapi.OpMissingPaths, volume, peerapi.Paths{Paths: paths})
	return missing
}

// volumeReferralWarnings is referralWarnings for a change to one volume. before is nil if it is
// new.
func (w Volumes) volumeReferralWarnings(ctx context.Context, before, after *config.VolumeSpec) []string {
	state, err := w.Cluster.State(ctx)
	if err != nil {
		return nil // the change fails, or has been reported, by itself
	}

	// The state may have the change already.
	others := slices.DeleteFunc(state.Spec().Volumes, func(v config.VolumeSpec) bool { return v.Name == after.Name })
	old := &config.Spec{Volumes: others}
	if before != nil {
		old.Volumes = append(slices.Clip(others), *before)
	}
	return w.referralWarnings(ctx, old, &config.Spec{Volumes: append(slices.Clip(others), *after)})
}
