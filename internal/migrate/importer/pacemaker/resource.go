package pacemaker

import (
	"cmp"
	"fmt"
	"strconv"
	"strings"
	"time"

	"holdfast/internal/cluster/config"
	"holdfast/internal/migrate/importer"
)

const restarts = "Holdfast restarts a failed resource up to twice in ten minutes, and then moves the group"

// checkMeta claims the meta-attributes that any resource can have. The translation of a group uses
// those that are in effect.
func checkMeta(meta importer.Tokens) {
	if t := meta.Find("target-role"); !oneOf(t.Use(), "started", "stopped", "master", "promoted") {
		t.Ask("a group is either running or stopped")
	}
	meta.Find("is-managed").Bool(true)
	meta.Find("maintenance").Bool(false)
	t := meta.Find("resource-stickiness")
	if score, ok := parseScore(t.Use()); !ok || score < 0 {
		t.Ask("expected a score that is not negative")
	}
	threshold := meta.Find("migration-threshold")
	expiry := meta.Find("failure-timeout")
	if threshold.Use() != "3" {
		threshold.Ask("this cannot be changed: " + restarts)
	}
	if duration(expiry) != 10*time.Minute {
		expiry.Ask("this cannot be changed: " + restarts)
	}
	threshold.Omit(restarts)
	expiry.Omit(restarts)
	meta.Find("description").Omit(isComment)
}

// checkCloneMeta claims the meta-attributes of a clone that agree with how Holdfast runs it.
func checkCloneMeta(meta importer.Tokens, drbd bool) {
	for _, name := range []string{"clone-node-max", "master-max", "master-node-max", "promoted-max", "promoted-node-max"} {
		if t := meta.Find(name); t.Use() != "1" {
			t.Ask("Holdfast runs one instance on each node, and promotes only one")
		}
	}
	ifValue(meta, "globally-unique", "false")
	if t := meta.Find("notify"); t.Bool(false) && !drbd {
		t.Ask("Holdfast does not notify agents of changes on other nodes")
	}
	t := meta.Find("interleave")
	t.Bool(false)
	t.Omit("each node starts its own resources")
}

// resource converts a primitive into a group resource.
func (t *translation) resource(u *unit) importer.Resource {
	r := importer.Resource{Position: u.Position}
	switch u.class {
	case "ocf":
		r.Agent(u.provider, u.kind, u.params.Params())
		r.Spec.Promotable = u.promotable && r.Spec.OCF != ""
		if r.Spec.DRBD != "" && !u.promotable {
			r.Ask("%s was not in a promotable clone, so Pacemaker never made it primary; Holdfast does", u.id)
		}
	case "systemd", "service", "lsb":
		r.Service(u.kind)
	default:
		r.RawText = "{" + u.class + ": " + u.kind + "}"
		r.Held = true
		r.Ask("%s: resource class %q is not supported; use a systemd service or a program (exec) instead", u.id, u.class)
	}
	if u.promotable && !r.Spec.Promotable && r.Spec.DRBD == "" {
		r.Ask("%s is in a promotable clone, but this kind of resource runs only on the group's node", u.id)
	}
	if u.isPing() {
		r.Held = true
		r.Optional = true
		r.Ask("%s let rules move resources off a node that lost the network, and that check is lost. To keep it, %s", u.id, u.pingAdvice())
	} else if u.cloned {
		r.Held = true
		r.Optional = true
		r.Ask("%s is a clone that runs on all nodes; start it on each node outside of the groups, for example with `systemctl enable`", u.id)
	}
	t.operations(&r, u.ops)
	return r
}

func (p *primitive) isPing() bool { return p.class == "ocf" && oneOf(p.kind, "ping", "pingd") }

// pingAdvice says how to replace a ping resource.
func (p *primitive) pingAdvice() string {
	host := append(strings.Fields(p.params.Find("host_list").Use()), "GATEWAY")[0]
	return fmt.Sprintf("give each group a monitor (--monitor 'always command /bin/ping -c1 -W2 %s'), and each replicated volume --must-answer %[1]s", host)
}

// defaultTimeout is Pacemaker's timeout for operations that have none.
const defaultTimeout = 20 * time.Second

// operations sets a resource's monitor interval, and a timeout that is long enough for all of its
// operations.
func (t *translation) operations(r *importer.Resource, ops []operation) {
	checkOperation("", t.opDefaults)
	var every, limit time.Duration
	timed := map[string]bool{}
	for _, op := range ops {
		op.Use()
		switch op.name {
		case "monitor", "start", "stop", "promote", "demote":
		case "notify", "reload", "reload-agent", "migrate_to", "migrate_from", "validate-all", "meta-data", "methods":
			t.omitOperation(op, "Holdfast does not call this action")
			continue
		default:
			op.Ask("unknown action %q", op.name)
			continue
		}
		checkOperation(op.name, op.attrs)
		interval := op.attrs.Find("interval")
		switch d := duration(interval); {
		case d > 0 && op.name != "monitor":
			interval.Ask("only monitors are repeated")
		case d > 0:
			every = min(cmp.Or(every, d), d)
		}
		d := duration(op.attrs.Find("timeout"))
		limit = max(limit, d)
		timed[op.name] = d > 0
	}
	switch def := duration(t.opDefaults.Find("timeout")); {
	case timed["start"] && timed["stop"]:
	case limit+def > 0:
		limit = max(limit, cmp.Or(def, defaultTimeout))
	}
	seconds := func(d time.Duration) config.Duration {
		return config.Duration((d + time.Second - 1).Truncate(time.Second))
	}
	r.Spec.Timeout = seconds(limit)
	if every != config.DefaultResourceEvery {
		r.Spec.Every = seconds(every)
	}
}

// omitOperation omits an operation together with its interval and timeout.
func (t *translation) omitOperation(op operation, why string) {
	op.Use()
	duration(op.attrs.Find("interval"))
	duration(op.attrs.Find("timeout"))
	t.s.Omitted = append(t.s.Omitted, importer.Omission{Name: "op " + op.name, Why: why})
}

// checkOperation claims the attributes of an operation that agree with what Holdfast does. The name
// is empty for the defaults of all operations.
func checkOperation(name string, attrs importer.Tokens) {
	ifValue(attrs, "enabled", "true")
	ifValue(attrs, "OCF_CHECK_LEVEL", "0")
	attrs.Omit(map[string]string{"record-pending": itself, "description": isComment})
	if t := attrs.Find("role"); t != nil && oneOf(t.Value, "master", "slave", "promoted", "unpromoted", "started") {
		t.Omit("a resource is monitored in all roles, at the shortest of its intervals")
	}
	if t := attrs.Find("start-delay"); duration(t) != 0 {
		t.Ask("Holdfast does not delay operations")
	}
	switch t := attrs.Find("on-fail"); {
	case t == nil:
	case name == "stop" && t.Value == "fence":
		t.Ask("after a failed stop, the group stays on its node and status reports it. The node is reset only if it is cut off or its storage hangs")
	case name == "stop" && t.Value == "block":
		t.Omit("after a failed stop, the group stays on its node")
	case name != "stop" && t.Value == "restart":
		t.Omit(restarts)
	default:
		t.Ask("this cannot be changed: " + restarts)
	}
}

// duration claims a setting with a duration in Pacemaker's format: 20, 20s, 500ms, 2min. It returns
// 0 if the setting is absent or invalid.
func duration(t *importer.Token) time.Duration {
	text := strings.ToLower(t.Use())
	if period, isISO := strings.CutPrefix(text, "pt"); isISO { // such as PT1M30S
		if d, err := time.ParseDuration(period); err == nil && d >= 0 {
			return d
		}
	}

	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyz")
	unit := map[string]time.Duration{"": time.Second, "s": time.Second, "sec": time.Second, "ms": time.Millisecond, "msec": time.Millisecond, "m": time.Minute, "min": time.Minute, "h": time.Hour, "hr": time.Hour}[text[len(number):]]
	n, err := strconv.ParseUint(number, 10, 20)
	if err != nil || unit == 0 {
		t.Ask("expected a duration, such as 20s")
		return 0
	}
	return time.Duration(n) * unit
}
