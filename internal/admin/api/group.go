package api

import (
	"context"
	"net/http"
	"net/url"
	"slices"
	"time"

	"holdfast/internal/cluster"
	"holdfast/internal/failover"
)

// GroupState is how a failover group is, in a word.
type GroupState string

// The values of GroupState.
const (
	GroupRuns     GroupState = "runs"
	GroupStarts   GroupState = "starts"
	GroupStops    GroupState = "stops"
	GroupOff      GroupState = "off"     // as it is configured
	GroupWaits    GroupState = "waits"   // nobody has it
	GroupSilent   GroupState = "silent"  // who has it does not answer
	GroupsUnknown GroupState = "unknown" // the cluster's leader cannot be asked
)

// GroupStatus is a failover group as the cluster's leader sees it.
type GroupStatus struct {
	Name  string     `json:"name"`
	State GroupState `json:"state"`
	// Node has it, since Since.
	Node  string    `json:"node,omitempty"`
	Since time.Time `json:"since,omitzero"`
	// Problem is what its node says is wrong.
	Problem string `json:"problem,omitempty"`
	// Plan is what the cluster is about to do with it, or why it does nothing.
	Plan string `json:"plan,omitempty"`
	// Down is for how long it has not been running, although it should.
	Down time.Duration `json:"down_ns,omitempty"`
	// Guard is what keeps two nodes from running it at a time. It is empty while that depends on
	// which node gets the group.
	Guard Guard `json:"guard"`
	// Unguarded is why Node has no watchdog, as it says.
	Unguarded string `json:"unguarded,omitempty"`
	// Fencing is why no other node can use the fencing device of Node.
	Fencing string `json:"fencing,omitempty"`
	// Unfenceable are the other nodes of Able whose fencing device no node can use.
	Unfenceable []GroupFailure `json:"unfenceable,omitempty"`
	Resources   []string       `json:"resources"`
	Monitors    []string       `json:"monitors,omitempty"`
	// Failures are those that still count: on Node it was restarted, other nodes gave it up.
	Failures []GroupFailure `json:"failures,omitempty"`
	// Nodes are those that may run it.
	Nodes []string `json:"nodes,omitempty"`
	// Able are the nodes that could run it now, best first.
	Able []string `json:"able,omitempty"`
	// Obstacles say why the others could not.
	Obstacles []string `json:"obstacles,omitempty"`
	// Stuck: it stays as it is until somebody does something, or a long time has passed.
	Stuck bool `json:"stuck,omitempty"`
}

// GroupFailure is why a failover group has failed on a node.
type GroupFailure struct {
	Node string `json:"node"`
	Why  string `json:"why"`
}

// Alone reports whether the group runs, and none of the other nodes that are meant to could.
func (g *GroupStatus) Alone() bool {
	return g.State == GroupRuns && slices.ContainsFunc(g.Nodes, func(n string) bool { return n != g.Node }) &&
		!slices.ContainsFunc(g.Able, func(n string) bool { return n != g.Node })
}

// Guard is what keeps two nodes from running a failover group at a time when one is silent.
type Guard string

// The values of Guard.
const (
	GuardWatchdog Guard = "watchdog"               // it resets a machine that cannot stop the group
	GuardFencing  Guard = "fencing device"         // it turns that machine off
	GuardShared   Guard = "not needed"             // its storage is made for several
	GuardPerson   Guard = "a person must confirm"  // there is no watchdog
	GuardNone     Guard = "NONE, it may run twice" // as configured
)

// GroupExplanation says why a failover group is where it is.
type GroupExplanation struct {
	Status GroupStatus `json:"status"`
	// Without: what would become of it without these nodes.
	Without []string `json:"without,omitempty"`
	// Then is what would happen.
	Then   []string        `json:"then,omitempty"`
	Events []cluster.Event `json:"events"`
}

// RunGroups asks what this machine may run; see Backend.RunGroups.
func (c *Client) RunGroups(ctx context.Context, r failover.Report) (failover.Answer, error) {
	return post[failover.Answer](ctx, c, "/v1/groups", r)
}

// ExplainGroup asks why a failover group is where it is; see Backend.ExplainGroup.
func (c *Client) ExplainGroup(ctx context.Context, name string, without []string) (GroupExplanation, error) {
	return get[GroupExplanation](ctx, c, "/v1/groups/"+url.PathEscape(name)+"/explain?"+url.Values{"without": without}.Encode())
}

func groupRoutes(b Backend) []route {
	return []route{
		order("/v1/groups", cluster.RightRun, "For `holdfast run-groups`: says what runs on the machine of failover groups, and asks what may.", func(r *http.Request, report failover.Report) (failover.Answer, error) {
			return b.RunGroups(r.Context(), caller(r).Node, report)
		}),
		storageRoute(b),
		read("/v1/groups/{group}/explain", cluster.RightRead, "Why a failover group is where it is, and what would become of it without the nodes `without`.", func(r *http.Request) (GroupExplanation, error) {
			return b.ExplainGroup(r.Context(), r.PathValue("group"), r.URL.Query()["without"])
		}),
	}
}
