package alert

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/dustin/go-humanize"

	"holdfast/client/api"
	"holdfast/internal/base/cause"
	"holdfast/internal/cluster/config"
)

const (
	codeNoSpace  = "no-space"
	codeDiskFull = "disk-full"
)

// eachDisk builds a rule with one alert for all volumes that are short of space on the same disks.
// short returns those nodes. one gets the volume that lacks the most.
func eachDisk(short func(v *api.VolumeStatus) []string, one func(v *api.VolumeStatus, nodes []string) api.Alert) func(s *view, found func(api.Alert)) {
	return func(s *view, found func(api.Alert)) {
		var order []string
		groups := map[string][]*api.VolumeStatus{}
		for i := range s.Volumes {
			if v := &s.Volumes[i]; len(short(v)) > 0 {
				key := fmt.Sprint(dirOf(v), slices.Sorted(slices.Values(v.Members)))
				groups[key] = append(groups[key], v)
				if len(groups[key]) == 1 {
					order = append(order, key)
				}
			}
		}
		for _, key := range order {
			volumes := groups[key]
			var names, nodes []string
			for _, v := range volumes {
				names, nodes = append(names, v.Name), append(nodes, short(v)...)
			}
			for _, n := range s.Nodes { // the leader does not count a copy that has fallen behind
				if slices.Contains(volumes[0].Members, n.Name) && slices.ContainsFunc(n.Faults, func(f api.Fault) bool { return f.Kind == api.FaultDiskFull }) {
					nodes = append(nodes, n.Name)
				}
			}
			slices.Sort(nodes)
			worst := slices.MaxFunc(volumes, func(a, b *api.VolumeStatus) int { return cmp.Compare(a.Space.Lacks(), b.Space.Lacks()) })
			a := one(worst, slices.Compact(nodes))
			if len(worst.Space.FewInodes) == 0 {
				a = withReclaim(a, worst.Space.Lacks(), volumes...)
			}
			a = withStalledClone(a, volumes)
			if len(names) == 1 {
				a.Volume = names[0]
			} else {
				a.Affects, a.Text = names, volumesText(names)+": "+a.Text
			}
			found(a)
		}
	}
}

// fullNodes lists the nodes that keep a volume from growing.
func fullNodes(v *api.VolumeStatus) []string {
	switch {
	case !v.Space.Full:
		return nil
	case len(v.Space.LowNodes) == 0:
		return []string{v.Space.Node}
	}
	return v.Space.LowNodes
}

// freeUp returns the advice for a lack of disk space.
func freeUp(v *api.VolumeStatus) string {
	const mib = 1 << 20
	if s := &v.Space; s.ReserveBytes > s.TotalBytes/2 && s.FreeBytes >= 8*uint64(config.MinReserve) {
		return fmt.Sprintf("Lower the reserve, which takes most of the disk, with `holdfast volume set %s --reserve %dMiB`", v.Name, min(s.FreeBytes/3/mib, 1024))
	}
	return "Free " + humanize.IBytes(v.Space.Lacks()) + " on the file system of " + dirOf(v) + " (in a volume or beside it), or enlarge it"
}

var volumeFull = eachDisk(fullNodes, func(v *api.VolumeStatus, low []string) api.Alert {
	a := api.Alert{
		Text:   "clients cannot write because " + plural(low, "the disk of node ", "the disks of nodes ") + api.List(low) + plural(low, " is", " are") + " full",
		Remedy: freeUp(v),
		Detail: fmt.Sprintf("Node %s has %s free, and the reserve is %s. Volume %s uses %s, and `du -x` shows the rest",
			v.Space.Node, humanize.IBytes(v.Space.FreeBytes), humanize.IBytes(v.Space.ReserveBytes), v.Name, humanize.IBytes(v.UsedBytes)),
	}
	if few := v.Space.FewInodes; len(few) > 0 {
		a.Text = "clients cannot write because node " + few[0] + " is low on inodes"
		a.Detail = "Each file over 4 KiB needs an inode"
		a.Remedy = "Remove files, or move " + dirOf(v) + " to a file system with more inodes (`mkfs.ext4 -i 4096`, or xfs)"
	}
	if v.Space.Exhausted {
		a.Detail += ". The reserve is used up, so overwriting is refused too"
	}
	// The other copies must be a majority. Stopping a node gains little if they are about to be
	// full too.
	others := count(v.Replicas, func(r *api.ReplicaStatus) bool { return isCurrent(r) && !slices.Contains(low, r.Node) })
	if others > 1 && 2*others > len(v.Replicas) && v.Space.FreeBytes <= v.Space.ReserveBytes/2 {
		a.Detail += ". Until there is space, `systemctl stop holdfast` there lets clients write again immediately"
	}
	return a
})

var nearlyFull = eachDisk(func(v *api.VolumeStatus) []string {
	if v.Space.Full || v.Space.Lacks() == 0 {
		return nil
	}
	return []string{v.Space.Node}
}, func(v *api.VolumeStatus, _ []string) api.Alert {
	s := &v.Space
	return api.Alert{
		Text:   fmt.Sprintf("the disk of node %s is nearly full, so clients can write only %s more", s.Node, humanize.IBytes(s.FreeBytes-min(s.FreeBytes, s.ReserveBytes))),
		Remedy: freeUp(v),
	}
})

var sizeLimit = eachVolume(func(_ *view, v *api.VolumeStatus, found func(api.Alert)) {
	if excess := api.OverWarning(v.UsedBytes, v.SizeBytes); v.Serving && excess > 0 {
		found(withReclaim(api.Alert{
			Text:   fmt.Sprintf("it has used %d %% of its size of %s", int(100*api.Usage{Bytes: v.UsedBytes}.Fraction(api.Usage{Bytes: v.SizeBytes})), humanize.IBytes(v.SizeBytes)),
			Remedy: "Remove files, or raise the limit with `holdfast volume set " + v.Name + " --size SIZE`",
		}, excess, v))
	}
})

// withReclaim makes the deletion of a snapshot the remedy, if that frees the bytes that are
// lacking.
func withReclaim(a api.Alert, lacking uint64, volumes ...*api.VolumeStatus) api.Alert {
	snapshots := 0
	for _, v := range volumes {
		if v.Datasets == nil {
			continue
		}
		snapshots += v.Datasets.Snapshots
		r := v.Datasets.Reclaim
		older := ""
		what := "snapshot"
		extent := ""
		if r == nil || r.Bytes < lacking {
			continue
		}
		if r.Older > 0 {
			older, what, extent = " --older", "snapshots", fmt.Sprintf(", which deletes %d snapshots", r.Older+1)
		}
		a.Detail = sentences("To keep the "+what+": "+strings.ToLower(a.Remedy[:1])+a.Remedy[1:], a.Detail)
		a.Remedy = fmt.Sprintf("Free %s or more with `holdfast snapshot delete %s %s %s%s`", humanize.IBytes(r.Bytes), v.Name, shellWord(r.Path), r.Name, older) + extent
		return a
	}
	if snapshots > 0 {
		a.Detail = sentences("Removing a file frees its space only once no snapshot has it", a.Detail)
	}
	return a
}

// withStalledClone changes the remedy if a clone is waiting to take whatever is freed.
func withStalledClone(a api.Alert, volumes []*api.VolumeStatus) api.Alert {
	for _, v := range volumes {
		for _, t := range cmp.Or(v.Datasets, &api.DatasetSummary{}).Stalled {
			if v.Space.Full && t.Fields.Transfer == cause.Clone && needsDisk(t.Cause) {
				a.Remedy = "Make room for the unfinished clone, or discard it with " + discardCommand(v, t.Path)
			}
		}
	}
	return a
}

// needsDisk reports whether a full disk of the volume explains a failure. A stalled transfer does
// not say which limit it has met, but cannot continue on a full disk in any case. A lack of space
// on the other side of a mirror has another code.
func needsDisk(c api.Cause) bool {
	return c.Code == cause.NoSpace && (c.Fields.Limit == cause.LimitDisk || c.Fields.Transfer != "")
}

// explainFullDisk names a symptom in the alert about a full disk if it is worse than that alert, or
// if nobody would guess it.
func explainFullDisk(full, a *api.Alert) {
	if rank(a.Severity) > rank(full.Severity) || needsDisk(a.Cause) {
		full.Detail = sentences(full.Detail, "As a result, "+a.Text)
	}
}

// sentences joins those of its arguments that are not empty.
func sentences(all ...string) string {
	return strings.Join(slices.DeleteFunc(all, func(s string) bool { return s == "" }), ". ")
}

// causeOf returns the position of the alert about a full disk that explains a, or -1.
func (s *view) causeOf(a *api.Alert) int {
	find := func(match func(c *api.Alert) bool) int {
		return slices.IndexFunc(s.alerts, func(c api.Alert) bool { return match(&c) })
	}
	fullAlert := func(v *api.VolumeStatus) int {
		return find(func(c *api.Alert) bool {
			return v.Space.Full && c.Code == codeFull && (c.Volume == v.Name || slices.Contains(c.Affects, v.Name))
		})
	}
	// stuck returns the alert about a node that cannot write for lack of space.
	stuck := func(node string) int {
		at := find(func(c *api.Alert) bool { return c.Code == codeDiskFull && c.Node == node })
		if at < 0 {
			at = find(func(c *api.Alert) bool { return c.Code == codeNoSpace && c.Node == node && c.Volume == a.Volume })
			if v := s.Volume(a.Volume); at >= 0 && v != nil && slices.Contains(fullNodes(v), node) {
				return fullAlert(v)
			}
			return at
		}
		for i := range s.Volumes {
			if v := &s.Volumes[i]; v.Space.Full && slices.Contains(v.Members, node) {
				return fullAlert(v)
			}
		}
		return at
	}
	v := cmp.Or(s.Volume(a.Volume), &api.VolumeStatus{})
	switch a.Code {
	case codeDiskFull, codeNoSpace, "replica-behind", "replica-silent", "replica-coming":
		return stuck(a.Node)
	case "requests-wait", "volume-down", "volume-weak", codeTakeover, "no-witness", "single-copy":
		if (a.Code == "no-witness" && len(v.Members) < 3) || (a.Code == "single-copy" && len(v.Members) < 2) {
			return -1
		}
		at := -1
		for _, node := range v.Members {
			if slices.Contains(s.nodesIn(api.NodeSilent), node) {
				return -1 // that is a cause too
			}
			at = max(at, stuck(node))
		}
		return at
	case "snapshots-failing", "export-stalled", "backup-failed", "mirror-failed":
		if needsDisk(a.Cause) {
			return fullAlert(v)
		}
	}
	return -1
}
