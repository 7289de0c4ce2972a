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

func (k *sketch) setting(set, name string, value any) string {
	return k.tag(set, k.tag("nvpair", "", "name='%s' value='%v'", name, value), "")
}

// stickiness returns a stickiness in one of three cases. No sum of the values equals a difference
// between location scores.
func (k *sketch) stickiness() string {
	if k.IntN(3) > 0 {
		return ""
	}
	return k.setting("meta_attributes", "resource-stickiness", []string{"0", "1", "41", "1001", "INFINITY"}[k.IntN(5)])
}

// primitive returns a primitive that has its name as a parameter, so that it can be found after the
// import.
func (k *sketch) primitive(name, meta string) string {
	return fmt.Sprintf("<primitive id='%s' class='ocf' provider='heartbeat' type='Dummy'>%s%s</primitive>\n", name, k.setting("instance_attributes", "name", name), meta)
}

// chain adds colocated resources, using one of the possible notations, and their location
// constraints.
func (k *sketch) chain(name string) {
	var members []string
	var primitives, shuffled, refs string // shuffled defines the primitives in another order than they start
	for i := range 2 + k.IntN(2) {
		members = append(members, fmt.Sprintf("%s-%d", name, i))
		p := k.primitive(members[i], k.stickiness())
		primitives += p
		if k.IntN(2) == 0 {
			shuffled += p
		} else {
			shuffled = p + shuffled
		}
		refs += fmt.Sprintf("<resource_ref id='%s'/>", members[i])
	}
	switch k.IntN(4) {
	case 0:
		k.resources += shuffled
		k.constraints += k.tag("rsc_colocation", k.tag("resource_set", refs, ""), "score='INFINITY'")
		k.constraints += k.tag("rsc_order", k.tag("resource_set", refs, ""), "kind='Mandatory'")
	case 1:
		k.resources += shuffled
		for i, m := range members[1:] {
			k.constraints += k.tag("rsc_colocation", "", "rsc='%s' with-rsc='%s' score='INFINITY'", m, members[i])
			k.constraints += k.tag("rsc_order", "", "then='%s' first='%s'", m, members[i])
		}
	case 2: // a group on top of a DRBD-like resource
		data := name + "-data"
		k.promotable = append(k.promotable, data)
		k.resources += fmt.Sprintf("<clone id='%s-clone'>%s%s</clone>\n", data, k.setting("meta_attributes", "promotable", true), k.primitive(data, ""))
		k.constraints += k.tag("rsc_colocation", "", "rsc='%s' with-rsc='%s-clone' with-rsc-role='Promoted' score='INFINITY'", name, data)
		k.constraints += k.tag("rsc_order", "", "then='%s' then-action='start' first='%s-clone' first-action='promote'", name, data)
		for _, node := range machines {
			k.locate(data+"-clone", node, 0)
		}
		fallthrough
	default:
		k.resources += fmt.Sprintf("<group id='%s'>%s%s</group>\n", name, k.stickiness(), primitives)
		members = []string{name}
	}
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
		for _, m := range members {
			k.locate(m, machines[i], 0)
		}
	}
}

func (k *sketch) locate(resource, node string, score any) {
	if score != 0 || k.optIn {
		k.constraints += k.tag("rsc_location", "", "rsc='%s' node='%s' score='%v'", resource, node, score)
	}
}

func randomCIB(seed uint64) string {
	k := &sketch{Rand: rand.New(rand.NewPCG(seed, 0)), optIn: seed%2 == 1}
	for i := range chains {
		k.chain(fmt.Sprint("r", i))
	}
	nodes := ""
	for _, name := range machines {
		scores := ""
		for _, p := range k.promotable {
			scores += k.tag("nvpair", "", "name='master-%s' value='10000'", p)
		}
		nodes += fmt.Sprintf("<node id='%s' uname='%[1]s'>%s</node>", name, k.tag("instance_attributes", scores+k.tag("nvpair", "", "name='standby' value='off'"), ""))
	}
	return `<cib crm_feature_set="3.10.0" validate-with="pacemaker-3.7" epoch="1" num_updates="0" admin_epoch="0" have-quorum="1"><configuration><crm_config>` +
		k.setting("cluster_property_set", "stonith-enabled", false) + k.setting("cluster_property_set", "symmetric-cluster", !k.optIn) +
		"</crm_config><nodes>" + nodes + "</nodes><resources>" + k.resources + "</resources><constraints>" + k.constraints +
		"</constraints><rsc_defaults>" + k.stickiness() + "</rsc_defaults></configuration><status/></cib>"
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
	placed = regexp.MustCompile(`<resource id="([^":]+)[^>]* role="(?:Started|Promoted|Master)"[^>]*>\s*<node name="(\w+)"`)
)

// settle simulates an event and returns the location of each resource once the placement is stable.
func (o oracle) settle(event ...string) map[string]string {
	o.t.Helper()
	for range 10 {
		out := o.run("crm_simulate", append(event, "--xml-file", o.file, "--save-output", o.file, "--simulate", "--output-as=xml")...)
		for _, m := range begun.FindAllStringSubmatch(out, -1) {
			*o.started = append(slices.DeleteFunc(*o.started, func(name string) bool { return name == m[1] }), m[1])
		}
		event = nil
		if acted.MatchString(out) {
			continue
		}
		where := map[string]string{}
		for _, m := range placed.FindAllStringSubmatch(out, -1) {
			where[m[1]] = m[2]
		}
		return where
	}
	o.t.Fatal("Pacemaker does not come to rest")
	return nil
}

// settle applies the cluster leader's plans until there is nothing left to do. The node named lost
// does not respond.
func settle(s *cluster.State, lost string) {
	seen := &cluster.Runners{Now: time.Now(), UnknownSilence: time.Hour, Nodes: map[uint64]cluster.Runner{}}
	for _, n := range s.Nodes {
		if n.Name != lost {
			seen.Nodes[n.Number] = cluster.Runner{}
		}
	}
	for range 10 {
		for i, p := range s.PlanGroups(seen) {
			switch g, cmd := &s.Failover[i], p.Command; {
			case cmd == nil:
			case cmd.AssignGroup != nil:
				g.Holder = cmd.AssignGroup.Node
				g.Next = 0
				g.WatchdogTimeout = time.Second
			case cmd.EndGroup != nil:
				g.Holder = 0
				g.Next = cmd.EndGroup.Next
			default:
				g.Holder = 0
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
		t.Fatalf("want %d groups:\n%s", chains, text)
	}
	setup := single("a.cib", cib).run(t)
	// The promotion scores stand in for those that an agent would set at run time. Where a copy of
	// the data is kept does not affect where resources run.
	if slices.ContainsFunc(setup.Remarks, func(r importer.Remark) bool {
		return r.NeedsDecision && !strings.HasPrefix(r.Text, "master-") && !strings.Contains(r.Text, "kept replicating")
	}) {
		t.Fatal(text)
	}
	s := new(cluster.State)
	for i, name := range machines {
		s.Nodes = append(s.Nodes, cluster.Node{Number: uint64(i + 1), Name: name, Role: cluster.RoleData})
	}
	for i, g := range spec.Groups {
		if !slices.ContainsFunc(setup.Groups[i].Remarks, func(r importer.Remark) bool { return r.NeedsDecision }) {
			s.Failover = append(s.Failover, cluster.FailoverGroup{Spec: g})
		}
	}
	t.Logf("%d of %d groups need no decision", len(s.Failover), chains)
	if len(s.Failover) < chains/2 {
		t.Fatal(text)
	}
	return s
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
			o := oracle{t, filepath.Join(t.TempDir(), "cib.xml"), new([]string)}
			if err := os.WriteFile(o.file, []byte(cib), 0o600); err != nil {
				t.Fatal(err)
			}
			s := imported(t, cib)
			compare := func(after, lost string, event ...string) {
				where := o.settle(event...)
				settle(s, lost)
				for _, g := range s.Failover {
					for _, r := range g.Spec.Resources {
						if name := strings.TrimPrefix(r.With[0], "name="); where[name] != s.NodeName(g.Holder) {
							t.Fatalf("after %s, %s is on %s, and with Pacemaker on %q: %+v\n%s", after, name, s.NodeName(g.Holder), where[name], g.Spec, cib)
						}
					}
				}
			}
			compare("the start", "", "--node-up=a", "--node-up=b", "--node-up=c")
			for _, g := range s.Failover {
				var order []int
				for _, r := range g.Spec.Resources {
					order = append(order, slices.Index(*o.started, strings.TrimPrefix(r.With[0], "name=")))
				}
				if !slices.IsSorted(order) || order[0] < 0 {
					t.Fatalf("Pacemaker starts %q, but the group is %+v\n%s", *o.started, g.Spec, cib)
				}
			}
			for _, n := range machines {
				compare("the loss of "+n, n, "--node-down="+n)
				compare("the return of "+n, "", "--node-up="+n)
			}
			for _, n := range machines {
				for _, on := range []bool{true, false} {
					s.NodeNamed(n).Standby = on
					o.run("crm_attribute", "--node", n, "--name=standby", "--lifetime=forever", fmt.Sprint("--update=", on))
					compare(fmt.Sprintf("standby=%v of %s", on, n), "")
				}
			}
		})
	}
}
