package life

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/wire/nfsclient"
)

var volumeActions = []action{
	{name: "create a volume", weight: 2, do: createVolume},
	{name: "delete a volume", weight: 1, do: deleteVolume},
	{name: "resize a volume", weight: 2, do: resizeVolume},
	{name: "edit a volume's size", weight: 1, do: editSize},
	{name: "change the copies", weight: 2, do: changeCopies},
	{name: "apply a file", weight: 2, do: applyFile},
	{name: "move a volume", weight: 6, do: moveVolume},
	{name: "check a volume", weight: 1, do: checkVolume},
	{name: "rebuild a copy", weight: 1, alone: true, do: rebuildCopy},
	{name: "drill", weight: 1, do: drill},
	{name: "release a client", weight: 1, do: releaseClient},
	{name: "add an export", weight: 5, do: addExport},
	{name: "export a subdirectory", weight: 2, do: exportSubdirectory},
	{name: "change the guest's access", weight: 10, do: changeAccess},
	{name: "remove an export", weight: 2, do: removeExport},
}

const (
	// maxVolumes and maxExports keep a story cheap.
	maxVolumes = 3
	maxExports = 4
	// firstVolumeHost is the last byte of the first volume's address.
	firstVolumeHost = 130
)

func createVolume(t *turn) {
	var disk string
	if t.layout.drives {
		disk = pick(t.rng, []string{bigDisk, bigDisk, smallDisk, ""})
	}
	t.createVolumeOn(disk)
}

// createVolumeOn returns the new volume, or nil if there is none.
func (t *turn) createVolumeOn(disk string) *volume {
	if t.createdVolumes >= maxVolumes {
		return nil
	}
	ip := fmt.Sprintf("%s.%d", t.site.Network, firstVolumeHost+t.createdVolumes)
	t.createdVolumes++
	name := fmt.Sprint("v", t.createdVolumes)

	args := []string{
		"volume", "create", name, "--address", ip + "/24", "--copies", strconv.Itoa(t.layout.copies),
		"--reserve", "64MiB", "--export", "/data", "--mode", "1777",
	}
	if disk != "" {
		args = append(args, "--disk", disk)
	}
	if !t.holdfast(append(args, clientFlags(readWrite)...)...).ok {
		return nil
	}

	created := &volume{
		name:    name,
		address: ip + ":2049",
		exports: []*export{newExport("/data", readWrite)},
		size:    newSetting[uint64](0),
	}
	t.volumes = append(t.volumes, created)
	return created
}

func newExport(path string, guest access) *export {
	return &export{path: path, guest: newSetting(guest), hourly: newRetention(0)}
}

// isExtra reports whether a volume may be deleted. The first one stays, so that there always is
// one.
func isExtra(v *volume) bool { return v.name != "v1" }

func deleteVolume(t *turn) {
	if v := t.takeVolume(true /* own */, isExtra); v != nil {
		t.delete(v)
	}
}

// delete deletes a volume, and reports whether it is certainly gone. The model forgets it in any
// case.
func (t *turn) delete(v *volume) bool {
	locked := slices.ContainsFunc(v.exports, func(e *export) bool { return e.hasLock() })
	if locked && t.calm {
		return false
	}

	result := t.onVolume(v, "volume", "delete", v.name, "--yes="+v.name)
	if locked {
		if result.ok {
			t.fail(ruleRetention, "volume %s was deleted with a locked snapshot", v.name)
		}
		return false
	}

	t.forget(v)
	if result.inEffect() {
		if found, _ := t.probe(v, v.data(), nil /* with */, time.Second); found != noAccess {
			t.fail(ruleAccess, "the guest can still use the deleted volume %s", v.name)
		}
	}
	return result.ok
}

// forget removes a volume from the model.
func (t *turn) forget(v *volume) {
	v.dropLock()
	t.volumes = slices.DeleteFunc(slices.Clone(t.volumes), func(other *volume) bool { return other == v })
}

func resizeVolume(t *turn) {
	v := t.useVolume()
	if v == nil {
		return
	}

	gibibytes := 1 + t.rng.Uint64N(9)
	t.resize(v, gibibytes<<30)
}

// editSize resizes a volume as the web page does.
func editSize(t *turn) {
	v := t.useVolume()
	if v == nil {
		return
	}

	gibibytes := 1 + t.rng.Uint64N(9)
	size := strconv.FormatUint(gibibytes, 10) + "GiB"
	request := api.EditRequest{Edits: []api.Edit{{Key: []string{"volumes", v.name, "size"}, Value: size}}}
	v.size.change(gibibytes<<30, func() reply {
		var change api.Change
		edit := func(ctx context.Context, c *client.Client) (err error) {
			change, err = c.Edit(ctx, request)
			return err
		}
		result := t.request(t.someDataNode(), "set the size of "+v.name+" to "+size, edit)
		result.warned = len(change.Warnings) > 0
		return result
	})
}

// changeCopies moves a volume's copies around, or gives it a preferred node.
func changeCopies(t *turn) {
	v := t.useVolume()
	if v == nil || !t.claim("nodes") {
		return
	}

	var names []string
	for _, m := range t.dataMachines() {
		names = append(names, m.Name)
	}
	t.rng.Shuffle(len(names), func(i, j int) { names[i], names[j] = names[j], names[i] })

	switch {
	case len(names) <= 3 || t.oneIn(3):
		t.onVolume(v, "volume", "set", v.name, "--prefer", names[0])
	case t.oneIn(2):
		t.onVolume(v, "volume", "set", v.name, "--copies", strconv.Itoa(3+t.rng.IntN(len(names)-2)))
		t.grown = true
	default:
		t.onVolume(v, "volume", "set", v.name, "--prefer", names[0], "--copies", "3", "--nodes",
			strings.Join(names[:3], ","))
		t.grown = true
	}
}

// applyFile changes a volume's size by editing the whole configuration.
func applyFile(t *turn) {
	// Every volume is owned, because the file would undo what another step does meanwhile.
	var v *volume
	for range t.volumes {
		if v = t.ownVolume(); v == nil {
			return
		}
	}
	shown := t.holdfast("config", "show", "-o", "json")
	if !shown.inEffect() {
		return
	}

	var file map[string]any
	t.decode(shown, &file)
	gibibytes := 1 + t.rng.Uint64N(9)
	volumes, _ := file["volumes"].([]any)
	for _, entry := range volumes {
		if spec := entry.(map[string]any); spec["name"] == v.name {
			spec["size"] = fmt.Sprint(gibibytes, "GiB")
		}
	}

	if gibibytes%2 == 0 {
		file["time_zone"] = "Asia/Kathmandu" // ahead of UTC, so that no snapshot's name comes back
	}

	edited, err := json.Marshal(file)
	name := t.path(t.newName("cluster") + ".yaml")
	t.site.Must(err, os.WriteFile(name, edited, 0o600))
	t.say("# the administrator saves that as %s, with the size %d GiB for %s", name, gibibytes, v.name)
	v.size.change(gibibytes<<30, func() reply { return t.holdfast("config", "apply", "-f", name, "--yes") })
}

func moveVolume(t *turn) {
	v := t.useVolume()
	target := t.someDataNode()
	switch {
	case v == nil || target == nil || t.layout.copies == 1:
	case t.oneIn(2) || t.calm:
		t.onVolume(v, "move", v.name)
	default:
		t.onVolume(v, "move", v.name, "--to", target.Name)
	}
}

func checkVolume(t *turn) {
	v := t.useVolume()
	if v == nil {
		return
	}

	var check api.CheckResult
	result := t.onVolume(v, "volume", "check", v.name, "-o", "json")
	if err := json.Unmarshal([]byte(result.out), &check); err != nil {
		return // it has not run
	}
	for _, replica := range check.Replicas {
		first := check.Replicas[0]
		if replica.Digest != "" && first.Digest != "" && replica.Digest != first.Digest {
			t.fail(ruleData, "the copies of %s differ: %+v", v.name, check.Replicas)
		}
	}
}

// rebuildCopy declares a copy wrong. That is accepted only while the copies cannot be compared, or
// differ, so in a calm cluster the command does no more than check.
func rebuildCopy(t *turn) {
	v := t.useVolume()
	if v == nil || t.layout.copies == 1 {
		return
	}

	if t.calm {
		t.onVolume(v, "volume", "check", v.name, "--repair")
	} else if wrong := t.someDataNode(); wrong != nil {
		t.onVolume(v, "volume", "check", v.name, "--repair", "--wrong", wrong.Name)
	}
}

func drill(t *turn) {
	v := t.useVolume()
	if v == nil || t.layout.copies == 1 {
		return
	}
	t.on(t.someDataNode(), "drill", v.name, "--export", "/data", "--calm", "20ms")

	// The page's drill always writes for seconds, which is costly.
	if t.calm || t.oneIn(10) {
		t.request(t.someDataNode(), "drill "+v.name, func(ctx context.Context, c *client.Client) error {
			_, err := c.Drill(ctx, v.name, api.DrillRequest{Export: "/data"})
			return err
		})
	}
}

func releaseClient(t *turn) {
	v := t.takeVolume(true /* own */, func(v *volume) bool { return v.holder != nil })
	if v == nil {
		return
	}

	// The request may arrive after a later client has taken a lock, so it names only this one.
	name := v.holder.name
	v.dropLock()
	t.onVolume(v, "clients", "release", v.name, name)
}

var guestAccess = []access{noAccess, noAccess, readOnly, readWrite, readWrite, onlyTLS}

func addExport(t *turn) {
	v := t.useVolume()
	if v == nil || len(v.exports) >= maxExports {
		return
	}

	guest := pick(t.rng, guestAccess)
	path := t.newName("/e")
	result := t.onVolume(v, append([]string{"export", "add", v.name, path, "--mode", "1777"}, clientFlags(guest)...)...)
	if added := t.addToModel(v, path, guest, result); added != nil && !added.pending {
		t.checkWritable(v, added)
	}
}

// exportSubdirectory exports a directory that snapshots and backups may contain, and removes that
// export again. The files around it must not notice.
func exportSubdirectory(t *turn) {
	// Before an upgrade is final, all handles of the outer export would become stale.
	v := t.ownVolume()
	if v == nil || t.layout.version != 0 {
		return
	}

	outer := v.data()
	name := t.newName("sub")
	var dir nfsclient.Handle
	err := t.asAuditor(v.address, outer.path, clientTimeout, func(s session) (err error) {
		dir, err = s.Mkdir(s.ctx, s.Root(), name, 0o777)
		return err
	})
	if err != nil {
		return
	}

	inner := outer.path + "/" + name
	added := t.onVolume(v, "export", "add", v.name, inner, "--client", "192.0.2.1", "--yes")
	if added.ok {
		err := t.asAuditor(v.address, outer.path, clientTimeout, func(s session) error {
			_, err := s.GetAttr(s.ctx, dir)
			return err
		})
		if err == nil && !strings.Contains(added.errOut, "do not see it yet") {
			t.fail(ruleAccess, "an old handle still reaches %s of %s, whose export does not admit the client",
				inner, v.name)
		}
		_ = t.read(v, outer, clientTimeout) // It fails the story if files are lost.
	}
	t.onVolume(v, "export", "remove", v.name, inner)
}

// addToModel records a new export, and returns it unless its command has failed.
func (t *turn) addToModel(v *volume, path string, guest access, result reply) *export {
	if !result.ok {
		return nil
	}

	added := newExport(path, guest)
	if result.warned {
		added.pending = true
		added.guest.inForce = append(added.guest.inForce, noAccess)
	}
	v.exports = append(v.exports, added)
	return added
}

// checkWritable fails if the auditor is refused by an export that has just been acknowledged.
func (t *turn) checkWritable(v *volume, e *export) {
	if err := t.write(v, e, clientTimeout); isLoss(err) && !lacksSpace(err) {
		t.fail(ruleAccess, "the auditor cannot write to the new export %s of %s: %v", e.path, v.name, err)
	}
}

func changeAccess(t *turn) {
	if v := t.useVolume(); v != nil {
		e := t.someExport(v)
		t.setAccess(v, e, pick(t.rng, guestAccess))
		t.checkGuest(v, e, clientTimeout)
	}
}

func (t *turn) setAccess(v *volume, e *export, guest access) reply {
	result := e.guest.change(guest, func() reply {
		return t.onVolume(v, append([]string{"export", "set", v.name, e.path}, clientFlags(guest)...)...)
	})
	t.mustKnow(result, "export", e.path)
	return result
}

// extraExport returns an export of a volume other than /data, or nil.
func (t *turn) extraExport(v *volume) *export {
	extras := slices.DeleteFunc(slices.Clone(v.exports[1:]), func(e *export) bool { return e.retired })
	if len(extras) == 0 {
		return nil
	}
	return pick(t.rng, extras)
}

func removeExport(t *turn) {
	v := t.takeVolume(true /* own */, func(v *volume) bool { return t.extraExport(v) != nil })
	if v == nil {
		return
	}
	e := t.extraExport(v)
	if e.hasLock() {
		return
	}

	args := []string{"export", "remove", v.name, e.path}
	if t.oneIn(2) || t.calm {
		args = append(args, "--delete-data", "--yes="+e.path)
	}
	e.retired = true
	e.guest.change(noAccess, func() reply { return t.onVolume(v, args...) })
	t.checkGuest(v, e, clientTimeout)
}
