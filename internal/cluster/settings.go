package cluster

import (
	"bytes"
	"compress/flate"
	"encoding/json"
	"fmt"
	"io"
	"reflect"
	"slices"
	"time"

	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/cluster/event"
	"holdfast/internal/cluster/right"
	"holdfast/internal/network/identity"
	"holdfast/internal/wire/exportfs"
)

// Settings is everything in the cluster state by which a volume admits clients, publishes exports
// and deletes snapshots or backups. It is immutable.
//
// A node can be current in a volume's log and far behind in the cluster's. The volume's leader
// therefore writes the settings to the volume's log before it uses them, and every later leader
// runs the volume by those, unless its own cluster state has a higher revision.
//
// Whatever a leader needs of the cluster state belongs here. State.apply compares the settings
// before and after each command, so no command has to remember to raise the revision.
type Settings struct {
	// Created is Volume.Created. Revisions can be compared only if it is equal, because a failover
	// group's storage can outlive the volume that has written to it.
	Created time.Time `json:"created,omitzero"`
	// Revision is Volume.Revision.
	Revision uint64 `json:"revision,omitzero"`

	Spec config.VolumeSpec `json:"spec,omitzero"`
	Keys Keys              `json:"keys,omitzero"`
	// TimeZone is State.TimeZone.
	TimeZone string `json:"time_zone,omitzero"`
	// Referrals holds where the exports that refer their clients elsewhere lead, by path.
	Referrals map[string]exportfs.Referral `json:"referrals,omitzero"`
	// Certificates lists the records of NFS clients' certificates, and Revoked the revocations that
	// may concern such a client. Both are empty unless an export asks for TLS.
	Certificates []Certificate `json:"certificates,omitzero"`
	Revoked      []Revocation  `json:"revoked,omitzero"`
	// Tunnelers lists the users that may open a tunnel to the volume.
	Tunnelers []Credential `json:"tunnelers,omitzero"`
}

// SettingsOf returns the settings of a volume in s, which must still have its secrets.
func SettingsOf(s *State, volume *Volume) *Settings {
	settings := &Settings{
		Created:  volume.Created,
		Revision: volume.Revision,

		Spec:     volume.Spec,
		Keys:     volume.Keys,
		TimeZone: s.TimeZone,
	}

	for i := range volume.Spec.Exports {
		export := &volume.Spec.Exports[i]
		if export.Refer == "" {
			continue
		}
		if settings.Referrals == nil {
			settings.Referrals = map[string]exportfs.Referral{}
		}
		settings.Referrals[export.Path] = export.Referral(s.VolumeSpec)
	}

	if volume.Spec.MentionsTLS() {
		settings.Certificates, settings.Revoked = nfsCertificates(s)
	}

	for i := range s.Users {
		user := &s.Users[i]
		provisions := user.Role == UserProvisioner && user.Volume == volume.Spec.Name
		if provisions || user.Role.Party().Has(right.Data) {
			settings.Tunnelers = append(settings.Tunnelers, user.Credential())
		}
	}
	return settings
}

// nfsCertificates returns the records and the revocations by which NFS clients are judged.
func nfsCertificates(s *State) (records []Certificate, revoked []Revocation) {
	forAPI := map[string]bool{}
	for _, certificate := range s.Certificates {
		if certificate.NFS {
			records = append(records, certificate)
		} else {
			forAPI[certificate.Serial] = true
		}
	}

	// A serial number without a record may be one from the administrator's own authority.
	for _, revocation := range s.Revoked {
		if revocation.Serial != "" && !forAPI[revocation.Serial] {
			revoked = append(revoked, revocation)
		}
	}
	return records, revoked
}

// StandingOf compares the certificate of an NFS client with the records in the settings.
func (s *Settings) StandingOf(client identity.Peer) Standing {
	records := State{Certificates: s.Certificates, Revoked: s.Revoked}
	return records.StandingOf(client)
}

// Revokes reports whether the settings list a serial number as revoked.
func (s *Settings) Revokes(serial string) bool {
	return slices.ContainsFunc(s.Revoked, func(r Revocation) bool { return r.Serial == serial })
}

// Same reports whether two settings have the same encoding.
func (s *Settings) Same(other *Settings) bool {
	// These two tests only spare the work of encoding thousands of exports. The first cannot decide
	// alone: it tells a nil slice from an empty one, and a snapshot does not preserve that.
	if reflect.DeepEqual(s, other) {
		return true
	}
	if len(s.Spec.Exports) != len(other.Spec.Exports) {
		return false
	}

	a, errA := json.Marshal(s)
	b, errB := json.Marshal(other)
	return errA == nil && errB == nil && bytes.Equal(a, b)
}

// Encode returns the settings as compressed JSON. Each change puts all of them into the volume's
// log, and the exports of a large volume are much alike.
func (s *Settings) Encode() ([]byte, error) {
	var encoded bytes.Buffer
	compressor, err := flate.NewWriter(&encoded, flate.BestSpeed)
	if err != nil {
		return nil, err
	}
	if err := json.NewEncoder(compressor).Encode(s); err != nil {
		return nil, fmt.Errorf("encode the settings of volume %s: %w", s.Spec.Name, err)
	}
	err = compressor.Close()
	return encoded.Bytes(), err
}

// DecodeSettings is the inverse of Settings.Encode.
func DecodeSettings(encoded []byte) (*Settings, error) {
	text := io.LimitReader(flate.NewReader(bytes.NewReader(encoded)), maxSnapshotBytes)
	settings := new(Settings)
	if err := json.NewDecoder(text).Decode(settings); err != nil {
		return nil, fmt.Errorf("decode a volume's settings: %w", err)
	}
	return settings, nil
}

// ChangedVolumes returns the volumes of after that before has with other settings.
func ChangedVolumes(before, after *State) []*Volume {
	var changed []*Volume
	for i := range after.Volumes {
		volume := &after.Volumes[i]
		old := before.VolumeByID(volume.ID)
		if old != nil && !SettingsOf(before, old).Same(SettingsOf(after, volume)) {
			changed = append(changed, volume)
		}
	}
	return changed
}

// reviseSettings gives a new revision to each volume whose settings the command has changed, or
// that has none yet. before is the state without the command.
func (c *change) reviseSettings(before *State) {
	if c.state.Version < clusterversion.CarriedSettings {
		return
	}

	// A recovery may have lost changes. It may even have lost the finalization, which is then
	// repeated.
	recovers := c.cmd.Recover != nil && c.cmd.Recover.Alone
	wasRecovered := slices.ContainsFunc(c.state.Revoked, func(r Revocation) bool { return r.Name != "" })
	inDoubt := recovers || (wasRecovered && before.Version < clusterversion.CarriedSettings)

	changed := ChangedVolumes(before, c.state)
	for i := range c.state.Volumes {
		volume := &c.state.Volumes[i]
		if inDoubt {
			volume.MayBeOlder = true
		}

		needsRevision := volume.Revision == 0 || slices.Contains(changed, volume)
		if needsRevision && !volume.MayBeOlder {
			volume.Revision = max(volume.Revision+1, uint64(max(c.cmd.Time.UnixMilli(), 0)))
		}
	}
}

// checkNotOlder refuses a change to settings that ReturnSettings may still replace.
func (c *change) checkNotOlder(before *State) error {
	if c.cmd.ReturnSettings != nil || c.cmd.Recover != nil {
		return nil
	}

	for i := range before.Volumes {
		old := &before.Volumes[i]
		volume := c.state.VolumeByID(old.ID)
		if !old.MayBeOlder || volume == nil {
			continue
		}

		was := Settings{Spec: withPlacement(old.Spec, &volume.Spec)}
		if !was.Same(&Settings{Spec: volume.Spec}) || old.Keys.Revision != volume.Keys.Revision {
			return refuse(CodeConflict, "volume %s has had no leader since the cluster was recovered, and may have "+
				"newer settings than the cluster: try again once `holdfast status` shows its leader", old.Spec.Name)
		}
	}
	return nil
}

// ReturnSettings gives the cluster the settings that a volume has used. The cluster adopts them if
// they are newer than its own, which happens when it is recovered on a node that was behind.
type ReturnSettings struct {
	Volume uint32 `json:"volume,omitzero"`
	// Base is the Volume.Revision that the volume's leader has found to be the cluster's newest.
	Base uint64 `json:"base,omitzero"`

	// The remaining fields are those of the volume's Settings.
	Revision uint64 `json:"revision,omitzero"`

	Spec    config.VolumeSpec `json:"spec,omitzero"`
	Keys    Keys              `json:"keys,omitzero"`
	Revoked []Revocation      `json:"revoked,omitzero"`
}

// Return returns the command that gives the settings back to the cluster. volume is the cluster's
// record.
func (s *Settings) Return(volume *Volume) Command {
	return Command{ReturnSettings: &ReturnSettings{
		Volume:   volume.ID,
		Base:     volume.Revision,
		Revision: s.Revision,

		Spec:    s.Spec,
		Keys:    s.Keys,
		Revoked: s.Revoked,
	}}
}

// returnSettings makes the cluster's settings of a volume the newest again.
func (c *change) returnSettings(returned *ReturnSettings) error {
	volume := c.state.VolumeByID(returned.Volume)
	if volume == nil || volume.Revision != returned.Base {
		return refuse(CodeConflict, "the volume's settings have changed in the meantime")
	}

	if returned.Revision > volume.Revision {
		c.adoptSettings(volume, returned)
	}

	// reviseSettings then finds a change, and gives out a higher revision.
	volume.Revision = max(volume.Revision+1, returned.Revision)
	volume.MayBeOlder = false
	return nil
}

// adoptSettings replaces a volume's settings with newer ones. It gives up only what the rest of the
// state rules out, because anything else would take the volume back to older settings. A job whose
// secret is lost stays, and fails with an alert.
func (c *change) adoptSettings(volume *Volume, returned *ReturnSettings) {
	name := volume.Spec.Name
	spec := withPlacement(returned.Spec, &volume.Spec)
	if err := c.state.checkCollisions(&spec); err != nil {
		spec.Address = volume.Spec.Address
		spec.Listen = volume.Spec.Listen
		spec.NodePort = volume.Spec.NodePort
		c.event(event.Config, noNode, name, "is back at an earlier address: %v", err)
		setSeverity(c, event.Warning)
	}

	volume.Spec = spec
	if returned.Keys.Revision != volume.Keys.Revision {
		volume.Keys = returned.Keys
	}
	for _, revocation := range returned.Revoked {
		if !c.state.IsRevoked(0 /* node */, revocation.Serial) {
			c.addRevoked(revocation)
		}
	}

	c.state.Revision++
	c.dropDanglingReferrals()
	c.event(event.Config, noNode, name, "has given its newest settings back to the cluster, which had lost them")
}

// withPlacement returns spec with the settings of other that say where a volume's copies are. Those
// are the cluster's to decide, because the nodes and the disks may have changed with a recovery.
func withPlacement(spec config.VolumeSpec, other *config.VolumeSpec) config.VolumeSpec {
	spec.Name = other.Name
	spec.Group = other.Group
	spec.Disk = other.Disk
	spec.Encryption = other.Encryption
	spec.Copies = other.Copies
	spec.Nodes = other.Nodes
	spec.Prefer = other.Prefer
	return spec
}
