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

const restartPolicy = "Holdfast restarts a failed resource up to twice in ten minutes, and then moves the group"

// checkMeta claims the meta-attributes that any resource can have, and asks about unsupported
// values. An absent one is nil, for which Ask does nothing. addGroup applies those in effect.
func checkMeta(meta importer.Tokens) {
	meta = metaDefaults.claim(meta)
	if role := meta.Find("target-role"); !oneOf(role.Use(), "started", "stopped", "master", "promoted") {
		role.Ask("a group is either running or stopped")
	}

	// Bool claims a setting and asks about an invalid value.
	meta.Find("is-managed").Bool(true)
	meta.Find("maintenance").Bool(false)
	stickiness := meta.Find("resource-stickiness")
	if score, ok := parseScore(stickiness.Use()); !ok || score < 0 {
		stickiness.Ask("expected a score that is not negative")
	}

	// Three failures in ten minutes are what Holdfast does anyway. Omit does not override Ask.
	threshold := meta.Find("migration-threshold")
	expiry := meta.Find("failure-timeout")
	if threshold.Use() != "3" {
		threshold.Ask("this cannot be changed: " + restartPolicy)
	}
	if useDuration(expiry) != 10*time.Minute {
		expiry.Ask("this cannot be changed: " + restartPolicy)
	}
	threshold.Omit(restartPolicy)
	expiry.Omit(restartPolicy)

	meta.Find("description").Omit(reasonComment)
}

// checkCloneMeta claims the meta-attributes of a clone that agree with how Holdfast runs it, and
// asks about the others. An absent one is nil, for which Ask does nothing. onlyDRBD says that the
// clone contains nothing but DRBD resources, for which notify=true is accepted.
func checkCloneMeta(meta importer.Tokens, onlyDRBD bool) {
	limits := []string{"clone-node-max", "master-max", "master-node-max", "promoted-max", "promoted-node-max"}
	for _, name := range limits {
		if t := meta.Find(name); t.Use() != "1" {
			t.Ask("Holdfast runs one instance on each node, and promotes only one")
		}
	}

	cloneDefaults.claim(meta)
	if t := meta.Find("notify"); t.Bool(false) && !onlyDRBD {
		t.Ask("Holdfast does not notify agents of changes on other nodes")
	}

	interleave := meta.Find("interleave")
	interleave.Bool(false) // asks about an invalid value
	interleave.Omit("each node starts its own resources")
}

// resource converts a primitive into a group resource.
func (t *translation) resource(unit *unit) importer.Resource {
	resource := importer.Resource{Position: unit.Position}
	switch unit.class {
	case "ocf":
		resource.SetAgent(unit.provider, unit.kind, unit.params.Params())
		resource.Spec.Promotable = unit.promotable && resource.Spec.OCF != ""
		if resource.Spec.DRBD != "" && !unit.promotable {
			resource.Ask("%s was not in a promotable clone, so Pacemaker never made it primary; Holdfast does", unit.id)
		}
	case "systemd", "service", "lsb":
		resource.SetService(unit.kind)
	default:
		resource.RawText = "{" + unit.class + ": " + unit.kind + "}"
		resource.Held = true
		resource.Ask("%s: resource class %q is not supported; use a systemd service or a program (exec) instead",
			unit.id, unit.class)
	}

	canPromote := resource.Spec.Promotable || resource.Spec.DRBD != ""
	if unit.promotable && !canPromote {
		resource.Ask("%s is in a promotable clone, but this kind of resource runs only on the group's node", unit.id)
	}
	if unit.isPing() {
		resource.Held = true
		resource.Optional = true
		resource.Ask(
			"%s let rules move resources off a node that lost the network, and that check is lost. To keep it, %s",
			unit.id, unit.pingAdvice())
	} else if unit.cloned {
		resource.Held = true
		resource.Optional = true
		resource.Ask("%s is a clone that runs on all nodes; start it on each node outside of the groups, "+
			"for example with `systemctl enable`", unit.id)
	}

	t.applyOperations(&resource, unit.ops)
	return resource
}

func (p *primitive) isPing() bool { return p.class == "ocf" && oneOf(p.kind, "ping", "pingd") }

// pingAdvice says how to replace a ping resource.
func (p *primitive) pingAdvice() string {
	host := "GATEWAY"
	if hosts := strings.Fields(p.params.Find("host_list").Use()); len(hosts) > 0 {
		host = hosts[0]
	}
	return fmt.Sprintf("give each group a monitor (--monitor 'always command /bin/ping -c1 -W2 %s'), "+
		"and each replicated volume --must-answer %[1]s", host)
}

// defaultTimeout is Pacemaker's timeout for operations that have none.
const defaultTimeout = 20 * time.Second

// applyOperations sets a resource's monitor interval, and a timeout that is long enough for all of
// its operations. Of several monitors, the one with the shortest interval counts.
func (t *translation) applyOperations(resource *importer.Resource, ops []operation) {
	checkOperation("" /* name */, t.opDefaults)

	var every, longestTimeout time.Duration
	hasTimeout := map[string]bool{}
	for _, op := range ops {
		op.Use()
		switch op.name {
		case "monitor", "start", "stop", "promote", "demote":
			// Holdfast calls these actions too.
		case "notify", "reload", "reload-agent", "migrate_to", "migrate_from", "validate-all", "meta-data", "methods":
			t.omitOperation(op, "Holdfast does not call this action")
			continue
		default:
			op.Ask("unknown action %q", op.name)
			continue
		}

		checkOperation(op.name, op.attrs)
		interval := op.attrs.Find("interval")
		if period := useDuration(interval); period > 0 {
			if op.name != "monitor" {
				interval.Ask("only monitors are repeated")
			} else if every == 0 || period < every {
				every = period
			}
		}

		timeout := useDuration(op.attrs.Find("timeout"))
		longestTimeout = max(longestTimeout, timeout)
		hasTimeout[op.name] = timeout > 0
	}

	// A start or stop without a timeout had the default one. If the source sets no timeout at all,
	// the resource gets none either.
	clusterDefault := useDuration(t.opDefaults.Find("timeout"))
	usesDefault := !hasTimeout["start"] || !hasTimeout["stop"]
	setsAnyTimeout := longestTimeout+clusterDefault > 0
	if usesDefault && setsAnyTimeout {
		longestTimeout = max(longestTimeout, cmp.Or(clusterDefault, defaultTimeout))
	}

	roundUp := func(d time.Duration) config.Duration {
		return config.Duration((d + time.Second - 1).Truncate(time.Second))
	}
	resource.Spec.Timeout = roundUp(longestTimeout)
	if every != config.DefaultResourceEvery {
		resource.Spec.Every = roundUp(every)
	}
}

// remarks lists the attributes of an operation that do not affect what it does.
var remarks = map[string]string{"record-pending": reasonInternal, "description": reasonComment}

// omitOperation omits an operation together with its interval and timeout.
func (t *translation) omitOperation(op operation, why string) {
	op.Use()
	operationDefaults.claim(op.attrs)
	op.attrs.Omit(remarks)
	claimIfValue(op.attrs, "on-fail", "restart")

	// Parsing the durations claims them, and asks about invalid ones.
	useDuration(op.attrs.Find("interval"))
	useDuration(op.attrs.Find("timeout"))
	t.setup.Omitted = append(t.setup.Omitted, importer.Omission{Name: "op " + op.name, Why: why})
}

// checkOperation claims the attributes of an operation that agree with what Holdfast does. The name
// is empty for the defaults of all operations.
func checkOperation(name string, attrs importer.Tokens) {
	operationDefaults.claim(attrs)
	attrs.Omit(remarks)

	if t := attrs.Find("role"); t != nil && oneOf(t.Value, "master", "slave", "promoted", "unpromoted", "started") {
		t.Omit("a resource is monitored in all roles, at the shortest of its intervals")
	}
	if t := attrs.Find("start-delay"); useDuration(t) != 0 {
		t.Ask("Holdfast does not delay operations")
	}

	onFail := attrs.Find("on-fail")
	if onFail == nil {
		return
	}
	switch {
	case name == "stop" && onFail.Value == "fence":
		onFail.Ask("after a failed stop, the group stays on its node and status reports it. " +
			"The node is reset only if it is cut off or its storage hangs")
	case name == "stop" && onFail.Value == "block":
		onFail.Omit("after a failed stop, the group stays on its node")
	case name != "stop" && onFail.Value == "restart":
		onFail.Omit(restartPolicy)
	default:
		onFail.Ask("this cannot be changed: " + restartPolicy)
	}
}

// durationUnits maps the suffixes of Pacemaker's durations to their units.
var durationUnits = map[string]time.Duration{
	"ms": time.Millisecond, "msec": time.Millisecond,
	"": time.Second, "s": time.Second, "sec": time.Second,
	"m": time.Minute, "min": time.Minute,
	"h": time.Hour, "hr": time.Hour,
}

// useDuration claims a setting with a duration in Pacemaker's format: 20, 20s, 500ms, 2min. It
// returns 0 if the setting is absent or invalid.
func useDuration(t *importer.Token) time.Duration {
	duration, ok := parseDuration(t.Use())
	if !ok {
		t.Ask("expected a duration, such as 20s")
	}
	return duration
}

func parseDuration(text string) (_ time.Duration, ok bool) {
	text = strings.ToLower(text)
	if period, isISO := strings.CutPrefix(text, "pt"); isISO { // such as PT1M30S
		if d, err := time.ParseDuration(period); err == nil && d >= 0 {
			return d, true
		}
	}

	number := strings.TrimRight(text, "abcdefghijklmnopqrstuvwxyz")
	unit := durationUnits[text[len(number):]]
	const maxBits = 20 // so that even a number of hours fits in a Duration
	n, err := strconv.ParseUint(number, 10, maxBits)
	if err != nil || unit == 0 {
		return 0, false
	}
	return time.Duration(n) * unit, true
}
