package cluster

import (
	"net"
	"regexp"
	"strconv"
	"strings"
	"unicode"

	"holdfast/internal/cluster/config"
)

// This file holds the checks that run before a command is proposed. They do not run when it is
// applied, because releases may differ in what they detect.

// Check fills in the defaults of a command's configuration and validates it with package config.
func (cmd *Command) Check() error {
	switch {
	case cmd.AddVolume != nil:
		return CheckVolume(&cmd.AddVolume.Spec)
	case cmd.SetVolume != nil:
		return CheckVolume(&cmd.SetVolume.Spec)
	case cmd.SetExport != nil:
		return cmd.SetExport.check()
	case cmd.ReportNode != nil:
		return cmd.ReportNode.check()
	case cmd.SetGroup != nil:
		cmd.SetGroup.Spec.Complete()
		spec := config.Spec{Groups: []config.GroupSpec{cmd.SetGroup.Spec}}
		return spec.Validate()
	case cmd.SetNode != nil:
		return cmd.SetNode.check()
	case cmd.ApplySpec != nil:
		for i := range cmd.ApplySpec.Spec.Volumes {
			cmd.ApplySpec.Spec.Volumes[i].Complete()
		}
		for i := range cmd.ApplySpec.Spec.Groups {
			cmd.ApplySpec.Spec.Groups[i].Complete()
		}
		return cmd.ApplySpec.Spec.Validate()
	}
	return nil
}

// check validates the fencing device and the second address as a configuration file's would be.
func (set *SetNode) check() error {
	if set.Fence == nil && set.SecondPeer == nil {
		return nil
	}

	node := config.NodeSpec{Name: set.Name}
	if set.Fence != nil {
		node.Fence = *set.Fence
	}
	if set.SecondPeer != nil {
		node.SecondPeer = *set.SecondPeer
	}

	spec := config.Spec{Nodes: []config.NodeSpec{node}}
	return spec.Validate()
}

// maxReportedBytes is enough for the longest host name with a port.
const maxReportedBytes = 260

// check rejects text that is unsafe for events and terminals, because a witness may send this
// command.
func (r *ReportNode) check() error {
	unprintable := func(c rune) bool { return !unicode.IsPrint(c) }
	for _, text := range []string{r.Peer, r.Release, r.Serial} {
		if len(text) > maxReportedBytes || strings.ContainsFunc(text, unprintable) {
			return refuse(CodeInvalid,
				"a node's address, release and serial number must each be at most %d bytes of printable text",
				maxReportedBytes)
		}
	}

	if r.Peer == "" {
		return nil // unchanged
	}
	return CheckPeer(r.Peer)
}

// peerHost matches a DNS name or an IP address, with an interface name as its zone.
var peerHost = regexp.MustCompile(`^[\w:][\w.:-]*(%[\w.-]+)?$`)

// CheckPeer checks that a node's address is HOST:PORT, with no character that a shell or a
// command's flag parser would interpret. Nodes choose their own addresses, and `holdfast node roll`
// puts them into commands that root runs.
func CheckPeer(peer string) error {
	if !isSafePeer(peer) {
		return refuse(CodeInvalid, "%.80q is not a host name or IP address with a port", peer)
	}
	return nil
}

func isSafePeer(peer string) bool {
	host, port, err := net.SplitHostPort(peer)
	if err != nil {
		return false
	}
	if _, err := strconv.ParseUint(port, 10, 16); err != nil {
		return false
	}
	return len(peer) <= maxReportedBytes && peerHost.MatchString(host)
}

// CheckVolume fills in the defaults of a volume's configuration and validates it.
func CheckVolume(volume *config.VolumeSpec) error {
	volume.Complete()
	spec := config.Spec{Volumes: []config.VolumeSpec{*volume}}
	return spec.Validate()
}

// DescribeChanges describes how a command changes the configuration. The text is for the event log,
// and quotes no secrets. It is empty for the kinds of command that word their own events.
func (s *State) DescribeChanges(cmd *Command) string {
	updatesGroup := cmd.SetGroup != nil && !cmd.SetGroup.New
	updatesVolume := cmd.SetExport != nil || cmd.SetVolume != nil
	if !updatesGroup && !updatesVolume && cmd.ApplySpec == nil {
		return ""
	}
	return describe(ChangesOf(s, cmd))
}

// maxDescribedChanges limits the changes in one event, because events are part of the replicated
// state.
const maxDescribedChanges = 50

// describe lists the first changes for an event, and counts the rest.
func describe(changes []config.Change) string {
	var texts []string
	for _, c := range changes[:min(len(changes), maxDescribedChanges)] {
		texts = append(texts, c.String())
	}
	if more := len(changes) - len(texts); more > 0 {
		texts = append(texts, "and "+strconv.Itoa(more)+" more changes")
	}
	return strings.Join(texts, "; ")
}
