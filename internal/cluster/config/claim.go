package config

import (
	"slices"
	"strings"
	"unicode"
)

// Claim is a provisioner's record of an export that it has created, as for a Kubernetes
// PersistentVolumeClaim. With it, the provisioner needs no state of its own.
type Claim struct {
	// Name tells administrators what the export is for, such as NAMESPACE/CLAIM.
	Name string `json:"name"`
	// Source is the export or snapshot from which the export was cloned.
	Source string `json:"source,omitempty"`
}

// maxClaimBytes limits the texts of a Claim together.
const maxClaimBytes = 1024

// IsClaim reports whether a provisioner manages the export.
func (e Export) IsClaim() bool { return e.Claim != Claim{} }

// String formats the claim for display.
func (c Claim) String() string {
	if c.Source != "" {
		return c.Name + ", from " + c.Source
	}
	return c.Name
}

// WithClaimsOf returns a copy of s whose volumes have the claims that they have in current. Claims
// come and go without an administrator, so no file can be up to date about them. The claims that s
// lists are kept only for a volume that has no claims in current, as before a restore.
func (s *Spec) WithClaimsOf(current *Spec) *Spec {
	next := s.Clone()
	for i := range next.Volumes {
		volume := &next.Volumes[i]
		existing := current.Volume(volume.Name)
		if existing == nil || !slices.ContainsFunc(existing.Exports, Export.IsClaim) {
			continue
		}

		volume.Exports = slices.DeleteFunc(volume.Exports, Export.IsClaim)
		for _, export := range existing.Exports {
			if export.IsClaim() {
				volume.Exports = append(volume.Exports, export.Clone())
			}
		}
	}
	return next
}

// checkClaim validates the texts of an export's claim.
func (d *decoder) checkClaim(c Claim, key string) {
	if text := c.Name + c.Source; len(text) > maxClaimBytes || strings.ContainsFunc(text, unicode.IsControl) {
		d.failAt(key, "the name and the source must have at most %d bytes, and no control characters", maxClaimBytes)
	}
}
