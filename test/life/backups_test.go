package life

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"slices"
	"strings"
	"time"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/wire/nfsclient"
	"holdfast/test/nodetest"
)

var backupActions = []action{
	{name: "set a backup job", weight: 6, do: setBackupJob},
	{name: "run a backup", weight: 8, do: runBackup},
	{name: "list the backups", weight: 3, do: listBackups},
	{name: "restore a backup", weight: 2, do: restoreBackup},
	{name: "verify the backups", weight: 1, do: verifyBackups},
	{name: "change a backup key", weight: 1, do: changeBackupKey},
	{name: "back up a copy", weight: 1, do: backUpCopy},
	{name: "take over from a backup", weight: 1, do: takeOver},
	{name: "set up a mirror", weight: 1, alone: true, do: setUpMirror},
	{name: "send a mirror's changes", weight: 4, do: syncMirror},
}

// jobName is the name of each volume's backup job.
const jobName = "nightly"

// A backupJob is the model of a job that backs up /data.
type backupJob struct {
	*retention
	repository string
	// key is the secret with which the repository is encrypted. It is empty if a change may or may
	// not have taken effect.
	key string
	// files holds what each backup that the administrator has run must have.
	files map[string][]*file
}

// storeKey stores a new backup key in the cluster, and returns its name in settings, or "".
func (t *turn) storeKey() string {
	name := t.newName("key")
	value := strings.Repeat(name+"-", 16)
	if !t.onWithInput(t.someDataNode(), value, "config", "secret", "set", name, "--kind", "backup-key").ok {
		return ""
	}
	return "secret:" + name
}

func setBackupJob(t *turn) {
	v := t.useVolume()
	if v == nil {
		return
	}

	keep := pick(t.rng, []int{1, 1, 2, 10})
	if v.job != nil {
		t.setRetention(v, keep)
	} else if t.claim("job of " + v.name) {
		t.addJob(v, keep)
	}
}

func (t *turn) addJob(v *volume, keep int) {
	// A job whose command has failed may exist, with a repository that the model does not know.
	if v.triedJob {
		return
	}
	key := t.storeKey()
	if key == "" {
		return
	}

	v.triedJob = true
	repository := t.path(t.newName("repository"))
	t.site.Must(os.Mkdir(repository, 0o700))
	result := t.onVolume(v, "backup", "set", v.name, jobName, "--repository", repository, "--key-file", key,
		"--export", "/data", "--keep", fmt.Sprint("last=", keep))
	if result.ok {
		v.job = &backupJob{retention: newRetention(keep), repository: repository, key: key, files: map[string][]*file{}}
	}
}

func (t *turn) setRetention(v *volume, keep int) reply {
	return v.job.keep.change(keep, func() reply {
		return t.onVolume(v, "backup", "set", v.name, jobName, "--keep", fmt.Sprint("last=", keep), "--yes")
	})
}

// lostRepository takes a job's directory away between two backups, and brings it back.
func lostRepository(t *turn) {
	v := t.volumes[0]
	t.addJob(v, 1)
	t.onVolume(v, "backup", "set", v.name, jobName, "--rate", "1MiB")
	t.backUp(v)
	t.sleep(time.Minute)

	t.say("# the directory of the backups disappears")
	t.site.Must(os.Rename(v.job.repository, v.job.repository+".away"))
	t.sleep(6 * time.Minute)
	status, err := t.status(t.someDataNode())
	if err != nil || !slices.ContainsFunc(status.Alerts, func(a api.Alert) bool { return a.Code == "job-unready" }) {
		t.fail(ruleStatus, "no node can run the backup job, but the status says %v (%v)", status.Verdict, err)
	}

	t.say("# the administrator mounts it again")
	t.site.Must(os.Rename(v.job.repository+".away", v.job.repository))
	t.sleep(time.Minute)
	t.awaitOK()
	t.backUp(v)
}

func hasJob(v *volume) bool { return v.job != nil }

func runBackup(t *turn) {
	if v := t.takeVolume(false /* own */, hasJob); v != nil {
		t.backUp(v)
	}
}

// backUp runs a volume's job, and returns the name of the backup, or "".
func (t *turn) backUp(v *volume) string {
	files := withoutHandles(v.data().files)
	result := t.onVolume(v, "backup", "run", v.name, jobName, "-o", "json")
	if !result.ok {
		return ""
	}

	var made api.Backup
	t.decode(result, &made)
	v.job.files[made.Name] = files
	if t.claim("listing") {
		t.checkBackups(v)
	}
	return made.Name
}

func listBackups(t *turn) {
	if v := t.takeVolume(false /* own */, hasJob); v != nil && t.claim("listing") {
		t.checkBackups(v)
	}
}

// checkBackups fails if a job has lost a backup. It reports whether the backups could be listed.
func (t *turn) checkBackups(v *volume) (listed bool) {
	listed = v.job.check(t, "backup of "+v.name, func() (names []string, _ error) {
		all, err := query(t, t.someDataNode(), func(ctx context.Context, c *client.Client) ([]api.Backup, error) {
			return c.Backups(ctx, v.name, api.BackupListOptions{Job: jobName})
		})
		for _, backup := range all {
			names = append(names, backup.Name)
		}
		return names, err
	})
	if listed {
		t.say("# %s has the backups %q", v.name, v.job.known)
	}
	return listed
}

func restoreBackup(t *turn) {
	if v := t.takeVolume(false /* own */, hasJob); v != nil {
		t.restore(v, clientTimeout)
	}
}

// restore restores one of the backups that a volume had when they were last listed, and fails if it
// lacks anything. It returns false if the command has failed.
func (t *turn) restore(v *volume, timeout time.Duration) bool {
	names := slices.DeleteFunc(slices.Clone(v.job.known), func(name string) bool { return len(v.job.files[name]) == 0 })
	if len(names) == 0 {
		return true
	}

	name := pick(t.rng, names)
	dir := t.newName("restored")
	result := t.onVolume(v, "backup", "restore", v.name, jobName, "--backup", name,
		"--path", "/data/"+filesDir, "--to", "/data/"+dir)
	if !result.ok {
		return false
	}

	files := v.job.files[name]
	err := t.asAuditor(v.address, "/data", timeout, func(s session) error { return s.verify(files, dir) })
	if isLoss(err) {
		t.fail(ruleRetention, "in what was restored from backup %s of %s: %v", name, v.name, err)
	}
	return true
}

func verifyBackups(t *turn) {
	v := t.takeVolume(false /* own */, func(v *volume) bool { return hasJob(v) && len(v.job.known) > 0 })
	if v == nil {
		return
	}

	var verified api.Verification
	result := t.onVolume(v, "backup", "verify", v.name, jobName, "-o", "json")
	if err := json.Unmarshal([]byte(result.out), &verified); err == nil && len(verified.Damage) > 0 {
		t.fail(ruleRetention, "the backups of %s are damaged: %q", v.name, verified.Damage)
	}
}

func changeBackupKey(t *turn) {
	v := t.takeVolume(true /* own */, func(v *volume) bool { return hasJob(v) && len(v.job.known) > 0 })
	if v == nil {
		return
	}
	key := t.storeKey()
	if key == "" {
		return
	}

	old := v.job.key
	v.job.key = ""
	if !t.onVolume(v, "backup", "change-key", v.name, jobName, "--new-key-file", key).ok {
		return
	}
	v.job.key = key
	if name, stored := strings.CutPrefix(old, "secret:"); stored {
		t.holdfast("config", "secret", "remove", name)
	}
}

// backUpCopy makes a backup without a job, and gives its repository another key.
func backUpCopy(t *turn) {
	v := t.useVolume()
	at := t.someDataNode()
	if v == nil || at == nil {
		return
	}
	first := t.storeKey()
	second := t.storeKey()
	if first == "" || second == "" {
		return
	}

	repository := t.path(t.newName("repository"))
	t.site.Must(os.Mkdir(repository, 0o700))
	if t.on(at, "backup", "run", v.name, "--repository", repository, "--key-file", first, "--as-is").ok {
		t.on(at, "backup", "change-key", "--repository", repository, "--key-file", first, "--new-key-file", second)
	}
}

// takeOver loses a volume, and restores it from its backup.
func takeOver(t *turn) {
	v := t.takeVolume(true /* own */, func(v *volume) bool { return isExtra(v) && hasJob(v) && v.job.key != "" })
	if v == nil {
		return
	}

	name := t.backUp(v)
	if name == "" || !t.delete(v) {
		return
	}
	result := t.on(t.someDataNode(), "backup", "restore", v.name, "--repository", v.job.repository,
		"--key-file", v.job.key, "--backup", name, "--take-over")
	if !result.ok {
		return
	}

	// The backup has the settings that were in force, and no snapshots.
	data := v.data()
	data.files = v.job.files[name]
	data.snapshots = nil
	data.hourly.known = nil
	data.guest.configured = slices.Clone(data.guest.inForce)
	data.hourly.keep.configured = slices.Clone(data.hourly.keep.inForce)
	v.size.configured = slices.Clone(v.size.inForce)
	t.volumes = append(t.volumes, &volume{
		name:     v.name,
		address:  v.address,
		exports:  []*export{data},
		size:     v.size,
		triedJob: true,
	})
}

// A mirror is a second cluster of one node, which receives /data of the first volume.
type mirror struct {
	site    *nodetest.Cluster
	machine *machine
}

func setUpMirror(t *turn) {
	if t.mirror != nil || t.volumes[0].name != "v1" {
		return
	}

	t.say("# a second cluster is formed, with the node far")
	options := nodetest.Options{Roles: nodetest.OneDataNode, Beside: t.site, Extra: "    copies: 1\n"}
	options.Tuning.SegmentBytes = 4 << 20 // the least that `log_segment` allows; a mirror's entries exceed 1 MiB
	site := nodetest.New(t.test, options)
	site.AddVolume()
	far := &machine{Node: site.Nodes[0], up: true}
	t.mirror = &mirror{site: site, machine: far}

	atFar := func(args ...string) reply {
		result := t.execute("far#", far.Machine, far.File, "" /* input */, args)
		if !result.ok {
			t.fail(ruleTruth, "a command has failed in the second cluster: %s", result.errOut)
		}
		return result
	}
	certificate := atFar("cert", "create", "near", "--mirror").out
	atFar("mirror", "set", "v", "/data", "--accept", "near")
	atFar("mirror", "demote", "v", "/data")

	stored := t.onWithInput(t.someDataNode(), certificate,
		"config", "secret", "set", "far", "--kind", "mirror-certificate")
	if stored.ok {
		t.onVolume(t.volumes[0], "mirror", "set", "v1", "/data", "--to", far.Peer, "--to-volume", "v",
			"--certificate-file", "secret:far")
	}
}

func syncMirror(t *turn) {
	v := t.takeVolume(false /* own */, func(v *volume) bool { return !isExtra(v) })
	if v == nil || t.mirror == nil {
		return
	}

	files := withoutHandles(v.data().files)
	if !t.onVolume(v, "mirror", "sync", v.name, "/data").ok {
		return
	}
	cfg := nfsclient.Config{Address: t.mirror.site.Addr, Export: "/data"}
	err := t.mounted(t.mirror.site.Clients, cfg, clientTimeout, func(s session) error {
		return s.verify(files, filesDir)
	})
	if isLoss(err) {
		t.fail(ruleData, "in the mirror of %s: %v", v.name, err)
	}
}
