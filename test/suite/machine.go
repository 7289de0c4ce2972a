package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"slices"
	"strings"

	"holdfast/test/uml"
)

// ability is something that some tests need, and that not every machine has.
type ability struct {
	name string
	// tests describes the tests that need it.
	tests string
	// probe returns an error of one line if the machine lacks it.
	probe func(context.Context) error
}

// The names of the abilities.
const (
	needsRoot   = "root"
	needsGuests = "guests"
	needsIPv6   = "ipv6"
	needsRace   = "race"
)

// abilities has root before guests, which is not probed without it.
var abilities = []ability{
	{needsRoot, "the tests with real mounts, namespaces and full file systems", probeRoot},
	{needsGuests, "the tests with the Linux NFS client", probeGuests},
	{needsIPv6, "the tests with real IPv6 sockets and addresses", probeIPv6},
	{needsRace, "the race detector", probeCompiler},
}

// gap is an ability that the machine lacks.
type gap struct {
	ability
	reason error
}

func (g gap) String() string { return fmt.Sprintf("left out %s: %v", g.tests, g.reason) }

// gaps lists all that a machine lacks.
type gaps []gap

// examine probes the machine, and takes the abilities that are named in without as missing.
func examine(ctx context.Context, without []string) gaps {
	var found gaps
	for _, ability := range abilities {
		var reason error
		switch {
		case ability.name == needsGuests && found.lacks(needsRoot):
			continue // the note about root covers them
		case slices.Contains(without, ability.name):
			reason = errors.New("-without " + ability.name)
		default:
			reason = ability.probe(ctx)
		}

		if reason != nil {
			found = append(found, gap{ability: ability, reason: reason})
		}
	}
	return found
}

func (all gaps) lacks(name string) bool {
	return slices.ContainsFunc(all, func(g gap) bool { return g.name == name })
}

// rootTag selects the tests that need root.
const rootTag = "integration"

// tags returns the build tags that select the tests which the machine can run. Only root has a tag
// for its presence, so that `go test -tags integration` leaves out nothing.
func (all gaps) tags() []string {
	tags := []string{"invariants"}
	if !all.lacks(needsRoot) {
		tags = append(tags, rootTag)
	}
	if all.lacks(needsGuests) {
		tags = append(tags, "noguests")
	}
	if all.lacks(needsIPv6) {
		tags = append(tags, "noipv6")
	}
	return tags
}

// probeRoot tries what the tests do as root, because root in a container may do little of it.
func probeRoot(ctx context.Context) error {
	if os.Geteuid() != 0 {
		return errors.New("they need root")
	}

	const script = `set -e
mount -t tmpfs tmpfs /mnt
losetup --find
ip link add type veth
ip tuntap add mode tap
nft add table inet probe`
	if err := tryInNamespaces(ctx, script); err != nil {
		return fmt.Errorf("this container or kernel does not allow them: %w", err)
	}
	return nil
}

// tryInNamespaces runs a script with mounts and a network of its own. If it fails, the error is the
// last line of its output.
func tryInNamespaces(ctx context.Context, script string) error {
	out, err := exec.CommandContext(ctx, "unshare", "--mount", "--net", "sh", "-c", script).CombinedOutput()
	if err == nil {
		return nil
	}

	text := strings.TrimSpace(string(out))
	lastLine := text[strings.LastIndexByte(text, '\n')+1:]
	return errors.New(cmp.Or(lastLine, err.Error()))
}

func probeGuests(ctx context.Context) error {
	dir, err := os.MkdirTemp("/var/tmp", "holdfast-probe-") // where the lab keeps its guests
	if err != nil {
		return err
	}
	defer func() { _ = os.RemoveAll(dir) }() // a leftover does not affect the result

	return uml.Probe(ctx, dir)
}

func probeIPv6(ctx context.Context) error {
	listener, err := net.Listen("tcp6", "[::1]:0")
	if err != nil {
		return err
	}
	listener.Close()

	// A new network namespace has settings of its own.
	if tryInNamespaces(ctx, "ip link set lo up") != nil {
		return nil // no test can create one
	}
	return tryInNamespaces(ctx, "ip address add fd00::1/64 dev lo")
}

func probeCompiler(ctx context.Context) error {
	out, err := goOutput(ctx, ".", "env", "CC")
	if err != nil {
		return err
	}

	compiler, _, _ := strings.Cut(strings.TrimSpace(string(out)), " ")
	cmd := exec.CommandContext(ctx, compiler, "-fsyntax-only", "-x", "c", "-")
	cmd.Stdin = strings.NewReader("#include <stdlib.h>\n")
	if cmd.Run() != nil {
		return errors.New("it needs a C compiler; apt-get install gcc libc6-dev")
	}
	return nil
}
