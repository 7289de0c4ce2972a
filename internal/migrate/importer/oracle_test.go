//go:build long

package importer_test

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/migrate/importer"
)

var oracleSeeds = flag.Uint64("oracle", 8, "how many configurations to compare with Pacemaker's scheduler")

var machines = []string{"a", "b", "c"}

// chains is the number of resource chains in each configuration.
const chains = 20

// sketch is a randomly generated CIB under construction.
type sketch struct {
	*rand.Rand
	optIn                  bool // resources run only where a location constraint allows them
	resources, constraints string
	promotable             []string
	ids                    int
}

// tag returns an element with a unique ID.
func (k *sketch) tag(name, inner, attributes string, args ...any) string {
	k.ids++
	return fmt.Sprintf("<%s id='i%d' %s>%s</%[1]s>\n", name, k.ids, fmt.Sprintf(attributes, args...), inner)
}

// setting returns a set of attributes that has a single name and value.
func (k *sketch) setting(set, name string, value any) string {
	return k.tag(set, k.tag("nvpair", "", "name='%s' value='%v'", name, value), "")
}

// stickiness returns a stickiness in one of three cases. No sum of the values equals a difference
// between location scores.
func (k *sketch) stickiness() string {
	if k.IntN(3) > 0 {
		return ""
	}
	values := []string{"0", "1", "41", "1001", "INFINITY"}
	return k.setting("meta_attributes", "resource-stickiness", values[k.IntN(len(values))])
}

// primitive returns a primitive that has its name as a parameter, so that it can be found after the
// import.
func (k *sketch) primitive(name, meta string) string {
	return fmt.Sprintf("<primitive id='%s' class='ocf' provider='heartbeat' type='Dummy'>%s%s</primitive>\n",
		name, k.setting("instance_attributes", "name", name), meta)
}

// chain adds colocated resources, using one of the possible notations, and their location
// constraints.
func (k *sketch) chain(name string) {
	var members []string
	var primitives, shuffled, refs string // shuffled defines the primitives in another order than they start
	for i := range 2 + k.IntN(2) {
		members = append(members, fmt.Sprintf("%s-%d", name, i))
		primitive := k.primitive(members[i], k.stickiness())
		primitives += primitive
		if k.IntN(2) == 0 {
			shuffled += primitive
		} else {
			shuffled = primitive + shuffled
		}
		refs += fmt.Sprintf("<resource_ref id='%s'/>", members[i])
	}

	switch k.IntN(4) {
	case 0: // constraints on sets
		k.resources += shuffled
		k.constraints += k.tag("rsc_colocation", k.tag("resource_set", refs, ""), "score='INFINITY'")
		k.constraints += k.tag("rsc_order", k.tag("resource_set", refs, ""), "kind='Mandatory'")
	case 1: // constraints on pairs
		k.resources += shuffled
		for i, member := range members[1:] {
			k.constraints += k.tag("rsc_colocation", "", "rsc='%s' with-rsc='%s' score='INFINITY'", member, members[i])
			k.constraints += k.tag("rsc_order", "", "then='%s' first='%s'", member, members[i])
		}
	case 2: // a group on top of a DRBD-like resource
		data := name + "-data"
		k.promotable = append(k.promotable, data)
		k.resources += fmt.Sprintf("<clone id='%s-clone'>%s%s</clone>\n",
			data, k.setting("meta_attributes", "promotable", true), k.primitive(data, ""))
		k.constraints += k.tag("rsc_colocation", "",
			"rsc='%s' with-rsc='%s-clone' with-rsc-role='Promoted' score='INFINITY'", name, data)
		k.constraints += k.tag("rsc_order", "", "then='%s' then-action='start' first='%s-clone' first-action='promote'",
			name, data)
		for _, node := range machines {
			k.locate(data+"-clone", node, 0)
		}
		fallthrough
	default:
		k.resources += fmt.Sprintf("<group id='%s'>%s%s</group>\n", name, k.stickiness(), primitives)
		members = []string{name}
	}

	k.rankNodes(members)
}

// rankNodes adds location constraints that put the nodes in a random order for a chain's members.
// The least preferred node may be banned.
func (k *sketch) rankNodes(members []string) {
	// Avoid ties between nodes, because either placement would then be correct.
	for rank, i := range k.Perm(len(machines)) {
		if rank == 0 && k.IntN(3) == 0 {
			if !k.optIn {
				k.locate(members[k.IntN(len(members))], machines[i], "-INFINITY")
			}
			continue
		}
		for range rank {
			k.locate(members[k.IntN(len(members))], machines[i], 100)
		}
		for _, member := range members {
			k.locate(member, machines[i], 0)
		}
	}
}

// locate adds a location constraint. A score of 0 is needed only in an opt-in cluster.
func (k *sketch) locate(resource, node string, score any) {
	if score != 0 || k.optIn {
		k.constraints += k.tag("rsc_location", "", "rsc='%s' node='%s' score='%v'", resource, node, score)
	}
}

func randomCIB(seed uint64) string {
	cib := &sketch{Rand: rand.New(rand.NewPCG(seed, 0)), optIn: seed%2 == 1}
	for i := range chains {
		cib.chain(fmt.Sprint("r", i))
	}

	nodes := ""
	for _, name := range machines {
		scores := ""
		for _, p := range cib.promotable {
			scores += cib.tag("nvpair", "", "name='master-%s' value='10000'", p)
		}
		standby := cib.tag("nvpair", "", "name='standby' value='off'")
		attributes := cib.tag("instance_attributes", scores+standby, "")
		nodes += fmt.Sprintf("<node id='%s' uname='%[1]s'>%s</node>", name, attributes)
	}

	properties := cib.setting("cluster_property_set", "stonith-enabled", false)
	properties += cib.setting("cluster_property_set", "symmetric-cluster", !cib.optIn)
	defaults := cib.stickiness()

	return `<cib crm_feature_set="3.10.0" validate-with="pacemaker-3.7" epoch="1" num_updates="0" ` +
		`admin_epoch="0" have-quorum="1"><configuration>` +
		"<crm_config>" + properties + "</crm_config>" +
		"<nodes>" + nodes + "</nodes>" +
		"<resources>" + cib.resources + "</resources>" +
		"<constraints>" + cib.constraints + "</constraints>" +
		"<rsc_defaults>" + defaults + "</rsc_defaults>" +
		"</configuration><status/></cib>"
}

// oracle runs Pacemaker against a CIB file instead of a cluster.
type oracle struct {
	t    *testing.T
	file string
	// started lists the resources in the order of their last start or promotion.
	started *[]string
}

func (o oracle) run(program string, args ...string) string {
	o.t.Helper()
	cmd := exec.Command(program, args...)
	cmd.Env = append(os.Environ(), "CIB_file="+o.file, "TMPDIR="+filepath.Dir(o.file))

	out, err := cmd.CombinedOutput()
	if err != nil {
		o.t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
	return string(out)
}

var (
	acted  = regexp.MustCompile(`<(?:rsc|node)_action `)
	begun  = regexp.MustCompile(`<rsc_action resource="([^":]+)[^>]* op="(?:start|promote)"`)
	placed = regexp.MustCompile(
		`<resource id="([^":]+)[^>]* role="(?:Started|Promoted|Master)"[^>]*>\s*<node name="(\w+)"`)
)

// settle simulates an event and returns the location of each resource once the placement is stable.
func (o oracle) settle(event ...string) map[string]string {
	o.t.Helper()
	for range 10 {
		args := slices.Clone(event)
		args = append(args, "--xml-file", o.file, "--save-output", o.file, "--simulate", "--output-as=xml")
		out := o.run("crm_simulate", args...)
		for _, match := range begun.FindAllStringSubmatch(out, -1) {
			resource := match[1]
			*o.started = slices.DeleteFunc(*o.started, func(name string) bool { return name == resource })
			*o.started = append(*o.started, resource)
		}

		event = nil
		if acted.MatchString(out) {
			continue
		}

		where := map[string]string{}
		for _, match := range placed.FindAllStringSubmatch(out, -1) {
			resource, node := match[1], match[2]
			where[resource] = node
		}
		return where
	}
	o.t.Fatal("Pacemaker still acts after 10 rounds, want a stable placement")
	return nil
}

// settle applies the cluster leader's plans until there is nothing left to do. The node named lost
// does not respond.
func settle(state *cluster.State, lost string) {
	seen := &cluster.Runners{Now: time.Now(), UnknownSilence: time.Hour, Nodes: map[uint64]cluster.Runner{}}
	for _, n := range state.Nodes {
		if n.Name != lost {
			seen.Nodes[n.Number] = cluster.Runner{}
		}
	}

	for range 10 {
		for i, plan := range state.PlanGroups(seen) {
			cmd := plan.Command
			if cmd == nil {
				continue
			}

			group := &state.Failover[i]
			switch {
			case cmd.AssignGroup != nil:
				group.Holder = cmd.AssignGroup.Node
				group.Next = 0
				group.WatchdogTimeout = time.Second
			case cmd.EndGroup != nil:
				group.Holder = 0
				group.Next = cmd.EndGroup.Next
			default:
				group.Holder = 0
			}
		}
	}
}

// imported returns a cluster with the groups of a CIB that were imported without needing a
// decision.
func imported(t *testing.T, cib string) *cluster.State {
	t.Helper()
	spec, text, _ := single("a.cib", cib).parse(t)
	if len(spec.Groups) != chains {
		t.Fatalf("got %d groups, want %d:\n%s", len(spec.Groups), chains, text)
	}
	setup := single("a.cib", cib).run(t)

	// The promotion scores stand in for those that an agent would set at run time. Where a copy of
	// the data is kept does not affect where resources run.
	for _, remark := range setup.Remarks {
		harmless := strings.HasPrefix(remark.Text, "master-") || strings.Contains(remark.Text, "kept replicating")
		if remark.NeedsDecision && !harmless {
			t.Fatalf("the import needs the decision %q, want none:\n%s", remark.Text, text)
		}
	}

	state := new(cluster.State)
	for i, name := range machines {
		state.Nodes = append(state.Nodes, cluster.Node{Number: uint64(i + 1), Name: name, Role: cluster.RoleData})
	}
	for i, g := range spec.Groups {
		if !slices.ContainsFunc(setup.Groups[i].Remarks, func(r importer.Remark) bool { return r.NeedsDecision }) {
			state.Failover = append(state.Failover, cluster.FailoverGroup{Spec: g})
		}
	}

	t.Logf("%d of %d groups need no decision", len(state.Failover), chains)
	if len(state.Failover) < chains/2 {
		t.Fatalf("%d groups need no decision, want at least %d:\n%s", len(state.Failover), chains/2, text)
	}
	return state
}

// TestOracle imports generated configurations and checks that each resource runs on the node that
// Pacemaker's scheduler chooses, after each node fails, enters standby and returns. It also
// compares the start order.
func TestOracle(t *testing.T) {
	if _, err := exec.LookPath("crm_simulate"); err != nil {
		t.Fatal("needs crm_simulate: apt-get install --no-install-recommends pacemaker-cli-utils")
	}

	for seed := range *oracleSeeds {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			cib := randomCIB(seed)
			scheduler := oracle{t: t, file: filepath.Join(t.TempDir(), "cib.xml"), started: new([]string)}
			if err := os.WriteFile(scheduler.file, []byte(cib), 0o600); err != nil {
				t.Fatal(err)
			}
			state := imported(t, cib)

			compare := func(after, lost string, event ...string) {
				where := scheduler.settle(event...)
				settle(state, lost)
				for _, g := range state.Failover {
					for _, r := range g.Spec.Resources {
						if name := strings.TrimPrefix(r.With[0], "name="); where[name] != state.NodeName(g.Holder) {
							t.Fatalf("after %s, %s is on %s, want %q as with Pacemaker: %+v\n%s",
								after, name, state.NodeName(g.Holder), where[name], g.Spec, cib)
						}
					}
				}
			}

			compare("the start", "", "--node-up=a", "--node-up=b", "--node-up=c")
			for _, g := range state.Failover {
				var order []int
				for _, r := range g.Spec.Resources {
					order = append(order, slices.Index(*scheduler.started, strings.TrimPrefix(r.With[0], "name=")))
				}
				if !slices.IsSorted(order) || order[0] < 0 {
					t.Fatalf("the group is %+v, want Pacemaker's start order %q\n%s", g.Spec, *scheduler.started, cib)
				}
			}

			for _, n := range machines {
				compare("the loss of "+n, n, "--node-down="+n)
				compare("the return of "+n, "", "--node-up="+n)
			}

			for _, n := range machines {
				for _, on := range []bool{true, false} {
					state.NodeNamed(n).Standby = on
					scheduler.run("crm_attribute", "--node", n, "--name=standby",
						"--lifetime=forever", fmt.Sprint("--update=", on))
					compare(fmt.Sprintf("standby=%v of %s", on, n), "")
				}
			}
		})
	}
}
