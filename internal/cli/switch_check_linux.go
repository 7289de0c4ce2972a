package cli

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/dustin/go-humanize"
	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"

	"holdfast/client"
	"holdfast/client/api"
	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
	"holdfast/internal/failover"
	"holdfast/internal/failover/grouprunner"
	"holdfast/internal/migrate/adopt"
	"holdfast/internal/migrate/knfsd"
	"holdfast/internal/node/atrest"
	"holdfast/internal/wire/exportfs"
)

// switchReport is the result of the checks of `switch`.
type switchReport struct {
	Findings []api.Finding `json:"findings"`
	// Files describes the directories that are mounted on this machine, by volume name.
	Files map[string]*adopt.Survey `json:"files"`
	// Copies describes the last pass of each volume that is a copy.
	Copies map[string]*api.CopyResult `json:"copies,omitempty"`
	// Clients lists the machines that are connected to the old server.
	Clients []netip.Addr `json:"clients,omitempty"`
	// OutageSeconds estimates how long the command takes. It omits directories that are not in
	// Files.
	OutageSeconds float64 `json:"outage_seconds"`
	// Adopted lists the volumes that this run has created.
	Adopted []string `json:"adopted,omitempty"`
	// KeepsMounts means that clients stay mounted, except those that a finding names.
	KeepsMounts bool `json:"keeps_mounts"`
	// Switched describes the clients and locks that each volume has taken over.
	Switched map[string]*api.PredecessorStatus `json:"switched,omitempty"`
}

// The IDs of the findings that --force does not override.
const (
	findingCluster = "cluster"
	findingFiles   = "files"
)

// findingKeys is about keys that a volume can be given only once it exists.
const findingKeys = "keys"

// The estimate of the outage. An adoption walks the files several times, and links and chowns each
// one, so it depends on the disk as the scan does.
const (
	groupStartTime  = 10 * time.Second
	adoptionTime    = 2 * time.Second
	adoptionScans   = 3
	adoptionPerFile = 60 * time.Microsecond
)

func (s *switchover) found(id, name string, status api.FindingStatus, found, advice string) {
	s.report.Findings = append(s.report.Findings, api.Finding{ID: id, Name: name, Status: status, Found: found, Advice: advice})
}

// check fills in the report. It changes nothing.
func (s *switchover) check() error {
	s.report = switchReport{Findings: []api.Finding{}, Files: map[string]*adopt.Survey{}}
	s.existing = new(config.Spec)
	if cfg := s.checkCluster(); cfg != nil {
		s.existing, s.inCluster = &cfg.Spec, true
	}
	added := s.additions()
	// While clients are waiting, the checks that have already passed are not repeated.
	if s.cut.in(stageHeld, stageStopped) {
		s.report.KeepsMounts = true
		s.report.Findings = slices.DeleteFunc(s.report.Findings, func(f api.Finding) bool { return f.ID != findingCluster })
		return s.cmd.Context().Err()
	}
	local, err := s.inspect(added)
	if err != nil {
		return err
	}
	s.report.Findings = append(s.report.Findings, local...)
	if knfsd.Closed() {
		s.found(findingMounts, "clients", api.FindingProblem, "They are waiting, because a switch drops their packets.", "Run it again, or run `holdfast switch undo`.")
	} else {
		s.checkKernelServer()
	}
	s.report.KeepsMounts = s.planned != nil || s.cut.in(stageServed)
	for i := range added.Volumes {
		s.report.Findings = append(s.report.Findings, keyFindings(&added.Volumes[i])...)
	}
	var outage time.Duration
	if len(added.Groups) > 0 {
		outage = groupStartTime
	}
	for i := range s.file.spec.Volumes {
		if v := &s.file.spec.Volumes[i]; v.Adopt != "" {
			outage += s.checkFiles(v)
		}
	}
	s.report.OutageSeconds = outage.Round(time.Second).Seconds()
	if len(added.Volumes) > 0 {
		s.report.Clients = connectedClients()
	}
	return s.cmd.Context().Err()
}

// additions returns the file without the volumes that exist, which are not in the way.
func (s *switchover) additions() *config.Spec {
	added := s.file.spec.Clone()
	added.Volumes = slices.DeleteFunc(added.Volumes, func(v config.VolumeSpec) bool { return s.existing.Volume(v.Name) != nil })
	return added
}

// inspect checks this machine.
func (s *switchover) inspect(added *config.Spec) ([]api.Finding, error) {
	inspector := grouprunner.Inspector{FenceAgents: fenceAgents, Watchdog: defaultWatchdog}
	if s.inCluster {
		inspector.Watchdog = "" // only the runner knows which device it uses
	}
	return withProgress(s.cmd.Context(), s.o, "checking this machine", func(ctx context.Context) ([]api.Finding, error) {
		found := inspector.Inspect(ctx, &failover.Inspection{Node: s.node, Spec: *added})
		return append(found, s.checkPorts(ctx, added, found)...), ctx.Err()
	})
}

// keyFindings warns of the exports of a new volume that need the old server's keys.
func keyFindings(v *config.VolumeSpec) (found []api.Finding) {
	warn := func(text, flags string) {
		found = append(found, api.Finding{
			ID: findingKeys, Name: "keys of volume " + v.Name, Status: api.FindingWarning, Found: text,
			Advice: "Right after the switch, run `holdfast volume keys set " + v.Name + " " + flags + "`.",
		})
	}
	if path := v.KerberosExport(); path != "" {
		warn("Export "+path+" uses Kerberos. Those clients cannot stay mounted, and cannot mount until the volume has the old server's keytab.", "--keytab /etc/krb5.keytab")
	}
	tls := func(option string) bool {
		return strings.HasPrefix(option, "xprtsec=") && strings.Contains(option, "tls")
	}
	for i := range v.Exports {
		for _, c := range v.Exports[i].Clients {
			if slices.ContainsFunc(c.Options, tls) {
				warn("Export "+v.Exports[i].Path+" uses TLS. Those clients cannot stay mounted, and cannot mount until the volume has a certificate that they trust, and for mtls their authority (--client-ca).", "--certificate FILE --key FILE")
				return found
			}
		}
	}
	return found
}

// checkCluster checks the file against this machine's cluster, and asks the other nodes about their
// machines. It returns the cluster's configuration, or nil if there is no cluster.
func (s *switchover) checkCluster() *api.Config {
	c := client.Local(s.o.dataDir())
	defer c.Close()
	ctx, cancel := context.WithTimeout(s.cmd.Context(), askTimeout)
	defer cancel()
	status, err := c.Status(ctx, false) // only the leader knows whether a group is running
	var cfg *api.Config
	if err == nil {
		cfg, err = s.o.config(ctx, c)
	}
	if err != nil && !errors.Is(err, os.ErrNotExist) && !errors.Is(err, syscall.ECONNREFUSED) {
		s.found(findingCluster, "cluster", api.FindingProblem, sentence(err.Error()), "")
		return nil
	}
	if err != nil {
		s.found(findingCluster, "cluster", api.FindingPending, "No node is running on this machine, so only this machine was checked.",
			"Run this check on the other machines too. Form the cluster with `holdfast init` and `holdfast join`, which does not disturb the old server.")
		return nil
	}
	if s.file.spec.Notify == nil { // an imported file has no channels, and a switch only adds
		s.file.spec.Notify = cfg.Spec.Notify
	}
	p, err := s.o.planFor(ctx, c, s.file)
	if err == nil {
		err = p.inspect(s.cmd, s.o)
	}
	if err != nil {
		s.found(findingCluster, "cluster", api.FindingProblem, err.Error(), "")
		return cfg
	}
	s.node, s.plan = status.Node, p
	var touched []string
	for _, change := range p.Changes {
		if touchesService(&cfg.Spec, &status, change) {
			touched = append(touched, change.Key)
		}
	}
	if len(touched) > 0 {
		s.found(findingCluster, "cluster", api.FindingProblem, "The file lacks or changes what the cluster already has: "+api.List(touched)+".",
			"To add a volume, import it under a new name with --volume, and append it to the output of `holdfast config show`.")
	}
	for _, f := range p.Findings {
		if f.Status == api.FindingSkipped {
			f.Status = api.FindingPending // the old cluster manager may be running there
		} else if f.Node == s.node && f.ID != grouprunner.FindingWatchdog {
			continue // check reports it
		}
		s.report.Findings = append(s.report.Findings, f)
	}
	fenced := slices.DeleteFunc(slices.Concat(cfg.Spec.Nodes, p.spec.Nodes), func(n config.NodeSpec) bool { return n.Fence.IsZero() })
	if len(cfg.Members) == 2 && slices.ContainsFunc(cfg.Members, func(m api.Member) bool {
		return !slices.ContainsFunc(fenced, func(n config.NodeSpec) bool { return n.Name == m.Name })
	}) {
		s.found("majority", "cluster", api.FindingWarning, "The cluster has two nodes that cannot fence each other, so the loss of either stops the service.",
			"Add a witness with `holdfast node add --role witness`, or fencing devices with `holdfast node set --fence`.")
	}
	return cfg
}

// touchesService reports whether a change concerns something that the cluster already provides. A
// switch only adds, so that running an old file again cannot undo later changes. A group without
// volumes may be corrected until it runs, because the switch may have failed to start it.
func touchesService(old *config.Spec, status *api.Status, c config.Change) bool {
	about := func(list, name string) bool { return strings.HasPrefix(c.Key, list+"["+name+"]") }
	for i := range old.Volumes {
		if v := &old.Volumes[i]; about("volumes", v.Name) || about("groups", v.Group) {
			return true
		}
	}
	for i := range old.Groups {
		if g := &old.Groups[i]; about("groups", g.Name) {
			s := status.GroupNamed(g.Name)
			down := s != nil && (s.State == api.GroupWaiting || s.State == api.GroupStarting || s.State == api.GroupStopping)
			return !down || g.Stopped || g.Unmanaged || c.Danger != "" && c.Key != "groups["+g.Name+"].resources"
		}
	}
	return c.Op != config.OpAdd
}

// checkPorts checks the ports that the node and the volumes need. machine holds the other findings.
func (s *switchover) checkPorts(ctx context.Context, spec *config.Spec, machine []api.Finding) (found []api.Finding) {
	cfg := doctor.Config{Listen: s.o.local().Listen, Portmap: len(spec.Volumes) > 0}
	for i := range spec.Volumes {
		v := &spec.Volumes[i]
		if cfg.NFS = append(cfg.NFS, v.Listen); v.NodePort != 0 {
			cfg.NFS = append(cfg.NFS, fmt.Sprintf(":%d", v.NodePort))
		}
	}
	oldServer := slices.ContainsFunc(machine, func(f api.Finding) bool { return f.ID == grouprunner.FindingOldServer })
	for _, f := range doctor.RunPorts(ctx, cfg) {
		if f.Name = f.ID; f.ID == "ports" && f.Status == api.FindingProblem && oldServer {
			f.Status, f.Advice = api.FindingPending, ""
		}
		if f.Status != api.FindingOK && f.Status != api.FindingSkipped {
			found = append(found, f)
		}
	}
	return found
}

// checkFiles scans the directory of a volume, and returns how long its adoption will take.
func (s *switchover) checkFiles(v *config.VolumeSpec) time.Duration {
	name := "files in " + v.Adopt
	a := &adoption{o: s.o, cmd: s.cmd, group: v.Group}
	exists := s.existing.Volume(v.Name) != nil
	problem := func(text string) time.Duration {
		s.found(findingFiles, name, api.FindingProblem, sentence(text), "")
		return 0
	}
	var err error
	a.files.Data = s.o.dataDir()
	if g := s.file.spec.Group(v.Group); g != nil {
		if a.files.Data = g.VolumesDir(); !isMounted(g, v.Adopt) {
			s.found(findingFiles, name, api.FindingSkipped, "Their file system is not mounted on this machine.", "Run this check on the machine that serves them, too.")
			return 0
		}
	} else if v.Disk != "" {
		if a.files.Data = s.o.machine.localDisks(s.cmd.Context())[v.Disk]; a.files.Data == "" {
			return problem("this node has no working disk named " + v.Disk + ": add it to `disks` in " + config.DefaultLocalPath + ", and restart the node")
		}
	}
	if v.Encryption == config.EncryptionRequired && v.Group == "" {
		// The cluster would refuse the volume only while its clients are waiting.
		for _, dir := range []string{a.files.Data, s.o.dataDir()} {
			if is := atrest.Find("", dir, s.o.local().DeclaresEncrypted(dir)).Encrypted(); fileExists(dir) && !config.IsEncrypted(is) {
				return problem("the volume requires encryption, but " + cluster.Unencrypted(dir, is) + "; " + cluster.EncryptionRemedy)
			}
		}
	}
	if data, err := adopt.Resolve(a.files.Data); err == nil {
		a.files.Data = data
	}
	switch a.files.Dir, err = adopt.Resolve(v.Adopt); {
	case exists && errors.Is(err, os.ErrNotExist):
		return 0
	case err != nil:
		return problem(err.Error())
	case a.files.Unfinished():
		s.found(findingFiles, name, api.FindingSkipped, "An earlier switch was interrupted.", "Run it again, and it continues.")
		return 0
	}
	if text := s.contentProblem(v, &a.files); text != "" {
		return problem(text)
	}
	if exists {
		return 0
	}
	s.checkAncestors(v)
	began := time.Now()
	survey, err := a.scan()
	if err != nil {
		return problem(err.Error())
	}
	s.report.Files[v.Name] = survey
	for _, text := range survey.Obstacles {
		problem(text)
	}
	for i, text := range survey.Lost {
		status, advice := api.FindingWarning, ""
		if !s.lossy {
			status = api.FindingProblem
		}
		if !s.lossy && i == len(survey.Lost)-1 {
			advice = lossyAdvice
		}
		s.found(findingFiles, name, status, sentence(text), advice)
	}
	users := slices.DeleteFunc(adopt.Users(a.files.Dir, a.files.Data), func(user string) bool {
		name, _, _ := strings.Cut(user, " ")
		return s.planned != nil && (name == "exportfs" || name == "rpc.mountd") // they stop with the old server
	})
	if len(users) > 0 {
		s.found(findingFiles, name, api.FindingPending, "These programs use them: "+api.List(users)+".",
			"Stop them. After the switch, programs on this machine reach the files only through an NFS mount.")
	}
	if free, _, err := a.space(survey); err == nil && free < uint64(v.Reserve) {
		s.found("space", name, api.FindingWarning, fmt.Sprintf("The disk has %s free, and clients cannot write with less than %v.", humanize.IBytes(free), v.Reserve),
			"Free some space, or set a smaller `reserve` for the volume.")
	}
	return adoptionTime + adoptionScans*time.Since(began) + time.Duration(survey.Files+survey.Dirs)*adoptionPerFile
}

// contentProblem explains why a directory does not fit its volume, or returns "".
func (s *switchover) contentProblem(v *config.VolumeSpec, files *adopt.Options) string {
	empty, err := files.Empty()
	switch exists := s.existing.Volume(v.Name) != nil; {
	case err != nil:
		return err.Error()
	case exists && !empty:
		return fmt.Sprintf("volume %s exists, but %s has files that are not in it. To serve them too, import them under another name with --volume", v.Name, v.Adopt)
	case exists:
		return ""
	case empty && !s.force:
		return v.Adopt + " is empty. Run this on the machine that has the files, or add --force to create an empty volume"
	}
	for _, path := range v.StoredPaths() {
		below, inside := strings.CutPrefix(path, v.Adopt+"/")
		if !inside && path != v.Adopt && !exportfs.IsBelow(v.Adopt, path) {
			return fmt.Sprintf("the export %s is outside %s, so clients would find it empty. Adopt a directory that contains both, or make it a volume of its own", path, v.Adopt)
		}
		dir := filepath.Join(files.Dir, below)
		if target, err := filepath.EvalSymlinks(dir); inside && err == nil && target != dir {
			return fmt.Sprintf("the export %s leads through a symbolic link to %s, which a volume does not follow. Export that directory instead", path, target)
		}
	}
	return ""
}

// checkAncestors warns about files that clients see through an export above the adopted directory.
func (s *switchover) checkAncestors(v *config.VolumeSpec) {
	for dir := v.Adopt; slices.ContainsFunc(v.Exports, func(e config.Export) bool { return exportfs.IsBelow(dir, e.Path) }); dir = filepath.Dir(dir) {
		if entries, _ := os.ReadDir(filepath.Dir(dir)); len(entries) > 1 {
			s.found("ancestors", "files in "+filepath.Dir(dir), api.FindingWarning, "Clients will see nothing there but "+filepath.Base(dir)+".", "Copy anything else that they need into the volume afterward.")
		}
	}
}

// sentence ends a message with a period.
func sentence(text string) string { return strings.TrimSuffix(text, ".") + "." }

// isMounted reports whether the group's file system that contains dir is mounted on this machine.
func isMounted(g *config.GroupSpec, dir string) bool {
	for _, r := range slices.Backward(g.Resources) {
		if at := r.Mount.At; at != "" && (dir == at || exportfs.IsBelow(dir, at)) {
			mounts, _ := procfs.GetMounts()
			at, _ = adopt.Resolve(at)
			return slices.ContainsFunc(mounts, func(m *procfs.MountInfo) bool { return m.MountPoint == at })
		}
	}
	// An agent or a program mounts it somewhere.
	entries, err := os.ReadDir(dir)
	return len(entries) > 0 || err != nil && !errors.Is(err, os.ErrNotExist)
}

// connectedClients returns the machines that have a connection to this machine's NFS port.
func connectedClients() (clients []netip.Addr) {
	proc, err := procfs.NewDefaultFS()
	if err != nil {
		return nil
	}
	//lint:ignore SA1019 Netlink is faster, but this runs once.
	v4, _ := proc.NetTCP()
	//lint:ignore SA1019 See above.
	v6, _ := proc.NetTCP6() // missing without IPv6
	for _, c := range append(v4, v6...) {
		if addr, ok := netip.AddrFromSlice(c.RemAddr); ok && c.LocalPort == config.DefaultNFSPort && c.St == unix.BPF_TCP_ESTABLISHED {
			clients = append(clients, addr.Unmap())
		}
	}
	slices.SortFunc(clients, netip.Addr.Compare)
	return slices.Compact(clients)
}

// printFindings prints the findings, worst first.
func (s *switchover) printFindings() {
	p := s.o.painter()
	for _, kind := range []struct {
		status api.FindingStatus
		title  cell
	}{
		{api.FindingProblem, cell{"Problems, which stop the switch:", bad}},
		{api.FindingWarning, cell{"Warnings, for what will be different:", warn}},
		{api.FindingSkipped, cell{"Not checked:", plain}},
		{api.FindingPending, cell{"Still to do:", plain}},
	} {
		if !hasStatus(s.report.Findings, kind.status) {
			continue
		}
		fmt.Fprintln(s.o.out, p.paint(kind.title.style, kind.title.text))
		for _, f := range s.report.Findings {
			if f.Status != kind.status {
				continue
			}
			advice := f.Advice
			f.Advice, f.Node = "", cmp.Or(f.Node, s.node)
			fmt.Fprintf(s.o.out, "  %s\n", f.String())
			if advice != "" {
				fmt.Fprintf(s.o.out, "    -> %s\n", advice)
			}
		}
	}
}

// adopts reports whether the switch has yet to create a volume from existing files.
func (s *switchover) adopts(v *config.VolumeSpec) bool {
	return v.Adopt != "" && s.existing.Volume(v.Name) == nil
}

// maxClientsShown limits the clients that the report names.
const maxClientsShown = 10

func (s *switchover) printReport() error {
	s.printFindings()
	if len(s.report.Findings) == 0 {
		s.o.sayf("Nothing stands in the way.")
	}
	adopts := false
	for i := range s.file.spec.Volumes {
		v := &s.file.spec.Volumes[i]
		adopts = adopts || s.adopts(v)
		if f := s.report.Files[v.Name]; f != nil {
			s.o.sayf("Volume %s will have the %s in %s (%s).", v.Name, count(int(f.Files), "file", "files"), v.Adopt, humanize.IBytes(f.Bytes))
		}
	}
	if clients := s.report.Clients; adopts {
		connected := ""
		if len(clients) > 0 {
			connected = " Connected now: " + strings.Trim(fmt.Sprint(clients[:min(len(clients), maxClientsShown)]), "[]")
		}
		if more := len(clients) - maxClientsShown; more > 0 {
			connected += fmt.Sprintf(" and %d more", more)
		}
		if s.planned != nil {
			s.o.sayf("%s%s", s.planText(), connected)
			return nil
		}
		s.o.sayf("As things stand on this machine, clients must unmount before the switch and mount again. They stay mounted if it takes over from a running kernel NFS server.%s", connected)
	}
	files := ""
	if slices.ContainsFunc(s.file.spec.Volumes, func(v config.VolumeSpec) bool { return s.adopts(&v) && s.report.Files[v.Name] == nil }) {
		files = " and to adopt the files that were not checked"
	}
	s.o.sayf("Expect an outage of about %s, plus the time to stop the old server%s.", durationText(time.Duration(s.report.OutageSeconds)*time.Second), files)
	return nil
}
