package cluster

import (
	"errors"
	"net/netip"
	"strings"
	"testing"
	"time"

	"holdfast/internal/base/cause"
	"holdfast/internal/base/clusterversion"
	"holdfast/internal/cluster/config"
	"holdfast/internal/storage/vfs/simdisk"
)

// bench applies commands to a Machine on a simulated disk.
type bench struct {
	t     *testing.T
	m     *Machine
	index uint64
	now   time.Time
}

// newBench returns a bench whose cluster has node a.
func newBench(t *testing.T) *bench {
	t.Helper()
	b := emptyBench(t)
	first := Node{Number: 1, Name: "a", Peer: "10.0.0.1:7420", MaxVersion: clusterversion.Newest}
	b.must(Command{Init: &Init{ID: "cid", Name: "c", Node: first}})
	return b
}

// emptyBench returns a bench whose cluster has not been created.
func emptyBench(t *testing.T) *bench {
	t.Helper()
	m, err := OpenMachine(simdisk.New(1), "state.json", func(*State) {})
	if err != nil {
		t.Fatal(err)
	}
	return &bench{t: t, m: m, now: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC)}
}

// do applies a command.
func (b *bench) do(cmd Command) Result {
	b.t.Helper()
	cmd.Time = b.now
	cmd.By = "test"
	entry, err := cmd.Encode()
	if err != nil {
		b.t.Fatal(err)
	}

	decoded, err := DecodeCommand(entry)
	if err != nil {
		b.t.Fatal(err)
	}
	_, result, err := b.m.State().apply(decoded)
	if err != nil {
		b.t.Fatal(err)
	}

	b.index++
	if _, err := b.m.Apply(b.index, entry); err != nil {
		b.t.Fatal(err)
	}
	return result
}

// must applies a command that must be accepted.
func (b *bench) must(cmd Command) Result {
	b.t.Helper()
	result := b.do(cmd)
	if result.Error != "" {
		b.t.Fatalf("got the refusal %q, want success", result.Error)
	}
	return result
}

// refused applies a command that must be rejected without changing the state.
// It returns the message.
func (b *bench) refused(code Code, cmd Command) string {
	b.t.Helper()
	before := b.m.State()
	result := b.do(cmd)

	if result.Code != code {
		b.t.Errorf("%q with code %q, want %q", result.Error, result.Code, code)
	}
	if b.m.State() != before {
		b.t.Error("a refused command has changed the state")
	}

	var refusal *cause.Error
	if err := result.Err(); err == nil || !errors.As(err, &refusal) {
		b.t.Errorf("got the error %v, want a *cause.Error", err)
	}
	return result.Error
}

// refusedWith is like refused, and also checks that the message contains want.
func (b *bench) refusedWith(code Code, want string, cmd Command) {
	b.t.Helper()
	message := b.refused(code, cmd)
	if !strings.Contains(message, want) {
		b.t.Errorf("got the refusal %q, want it to contain %q", message, want)
	}
}

// join adds a node and returns its number.
func (b *bench) join(name string, role Role) uint64 {
	b.t.Helper()
	b.must(Command{AddToken: &Token{ID: "t" + name, Hash: []byte("h"), Role: role, Expires: b.now.Add(time.Hour)}})

	node := Node{Name: name, Peer: "10.0.1." + name + ":7420", MaxVersion: clusterversion.Newest}
	added := b.must(Command{AddNode: &AddNode{Token: "t" + name, Hash: []byte("h"), Node: node}})
	return added.Number
}

// settle executes the cluster's plans until none is left, as if every Raft group had followed them.
func (b *bench) settle() {
	b.t.Helper()
	for range 100 {
		plan := b.m.State().Plan(b.m.State().Voters())
		for _, cmd := range plan {
			b.must(cmd)
		}

		busy := len(plan) > 0
		for _, v := range b.m.State().Volumes {
			if len(v.Former) > 0 {
				b.must(Command{MembersDone: &MembersDone{Volume: v.ID, Members: v.Members, Changes: v.Changes}})
				busy = true
			}
		}
		if !busy {
			return
		}
	}

	b.t.Fatal("the cluster never stops planning")
}

// spec returns a volume with a floating address and default settings.
func spec(name, ip string) config.VolumeSpec {
	v := config.NewVolume(name)
	v.Address = config.Address{Kind: config.AddressIP, IP: config.Prefix(netip.MustParsePrefix(ip))}
	v.Complete()
	return v
}
