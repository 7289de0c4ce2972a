package sim

import (
	"cmp"
	"fmt"
	"math"
	"slices"
	"sort"
	"strconv"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"
)

// record is an operation of a client in the history of one object.
type record struct {
	oracle    *oracle
	process   int
	call, ret int64 // in the oracle's logical time, so that no two are equal
	at, until int64 // true time of the call and of its answer
	in, out   any
	state     recordState
}

type recordState uint8

const (
	recordOpen    recordState = iota // no answer yet
	recordDone                       // answered
	recordUnknown                    // never answered; it may have taken effect, or may still do so
	recordDropped                    // never answered, and changes nothing
)

// begin adds an operation to the history of an object.
func (o *oracle) begin(process *clientProcess, key string, in any) *record {
	o.stamp++
	recorded := &record{oracle: o, process: process.id, call: o.stamp, at: o.world.now, in: in}

	if _, ok := o.histories[key]; !ok {
		o.keys = append(o.keys, key)
	}
	o.histories[key] = append(o.histories[key], recorded)
	return recorded
}

// end records the operation's reply.
func (r *record) end(out any) {
	r.oracle.stamp++
	r.ret = r.oracle.stamp
	r.out = out
	r.state = recordDone
	r.until = r.oracle.world.now
}

// lost records that the operation may have taken effect, or may still do so.
func (r *record) lost() { r.state = recordUnknown }

// drop forgets an operation that changes nothing.
func (r *record) drop() { r.state = recordDropped }

func registerKey(file *simFile, block int) string {
	return fmt.Sprintf("register %s/%d", file.name, block)
}
func spaceKey(space int) string { return fmt.Sprintf("namespace %d", space) }

// registerOp is a read or a write of a block.
type registerOp struct {
	write bool
	value uint64
}

// registerModel is a block of a file.
var registerModel = porcupine.Model{
	Init: func() any { return uint64(0) },
	Step: func(state, in, out any) (bool, any) {
		if op := in.(registerOp); op.write {
			return true, op.value
		}
		return out.(registerOp).value == state.(uint64), state
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%+v -> %+v", in, out) },
}

// nameState is a namespace that maps each name to a file, or to "" for none.
type nameState [spaceDirs * names]string

// unreportedPrefix starts the placeholder for a file whose handle no client received. The
// placeholder identifies links to the same file.
const unreportedPrefix = "untold "

// unknown reports whether a file's handle is not known.
func unknown(handle string) bool { return strings.HasPrefix(handle, unreportedPrefix) }

var nameModel = porcupine.Model{
	Init: func() any { return nameState{} },
	Step: func(state, in, out any) (bool, any) {
		next := state.(nameState)
		op := in.(nameOp)
		status, id := next.do(op, out)
		if out == nil {
			return true, next
		}

		got := out.(nameOp)
		ok := got.status == status
		if op.kind == nameLookup && status == stOK {
			ok = ok && (got.id == id || unknown(id))
		}
		if op.kind == nameList {
			ok = ok && next.shows(op.source, got.list)
		}
		return ok, next
	},
	DescribeOperation: func(in, out any) string { return fmt.Sprintf("%v -> %v", in, out) },
}

// do executes an operation and returns its expected reply. out is the actual reply, or nil if there
// was none. It supplies the handle of a new file, which the model cannot predict.
func (s *nameState) do(op nameOp, out any) (status nfsStatus, id string) {
	switch op.kind {
	case nameLookup:
		if s[op.source] == "" {
			return stNoEnt, ""
		}
		return stOK, s[op.source]
	case nameList:
		return stOK, ""
	case nameCreate:
		if s[op.source] != "" {
			return stExist, ""
		}
		s[op.source] = unreportedPrefix + strconv.FormatInt(op.serial, 10)
		if out != nil && out.(nameOp).status == stOK && out.(nameOp).id != "" {
			s[op.source] = out.(nameOp).id
		}
		return stOK, s[op.source]
	case nameRemove:
		if s[op.source] == "" {
			return stNoEnt, ""
		}
		s[op.source] = ""
		return stOK, ""
	case nameRename:
		if s[op.source] == "" {
			return stNoEnt, ""
		}
		// Renaming between two names of one file keeps both (RFC 8881 section 18.26.3).
		if s[op.source] != s[op.target] {
			s[op.target] = s[op.source]
			s[op.source] = ""
		}
		return stOK, ""
	case nameLink:
		switch {
		case s[op.source] == "":
			return stNoEnt, ""
		case s[op.target] != "":
			return stExist, ""
		}
		s[op.target] = s[op.source]
		return stOK, ""
	}
	return statusBroken, ""
}

// shows reports whether a listing matches the directory's contents.
func (s *nameState) shows(dir int, list [names]string) bool {
	for i, got := range list {
		want := s[dir*names+i]
		matches := got == want || (unknown(want) && got != "")
		if !matches {
			return false
		}
	}
	return true
}

// judgeTimeout bounds the real time spent checking one history, because the search can explode. A
// history that is undecided by then counts as unknown.
const judgeTimeout = 20 * time.Second

// judge checks that the history of each object is linearizable.
func (o *oracle) judge() {
	for _, key := range o.keys {
		model := registerModel
		switch {
		case strings.HasPrefix(key, "namespace"):
			model = nameModel
		case strings.HasPrefix(key, "cuts"):
			model = cutModel
		}

		ops := o.operations(key, math.MaxInt64-1) // the whole history
		o.world.stats.Histories++
		o.world.stats.Operations += len(ops)

		switch porcupine.CheckOperationsTimeout(model, ops, judgeTimeout) {
		case porcupine.Illegal:
			wrong := o.culprit(key, model)
			o.describeHistory(key, wrong)
			o.world.fail("%s is not linearizable: nothing explains the answer to process %d at %.6f s: %s -> %s",
				key, wrong.process, float64(wrong.until)/1e9, brief(wrong.in), brief(wrong.out))
			return
		case porcupine.Unknown:
			o.world.stats.Unknown++
		}
	}
}

// operations returns an object's history as of the given logical time. Operations that were
// answered later are still open.
func (o *oracle) operations(key string, asOf int64) (ops []porcupine.Operation) {
	for _, recorded := range o.histories[key] {
		if recorded.state == recordDropped || recorded.call > asOf {
			continue
		}
		open := recorded.state != recordDone || recorded.ret > asOf
		if open && readsOnly(recorded.in) {
			continue
		}

		op := porcupine.Operation{
			ClientId: recorded.process,
			Input:    recorded.in,
			Call:     recorded.call,
			Output:   recorded.out,
			Return:   recorded.ret,
		}
		if open {
			// Without a reply, the operation may take effect at any later time.
			op.Output = nil
			op.Return = math.MaxInt64
		}
		ops = append(ops, op)
	}
	return ops
}

// readsOnly reports whether an operation changes nothing, and so carries no information without its
// reply.
func readsOnly(in any) bool {
	switch op := in.(type) {
	case registerOp:
		return !op.write
	case nameOp:
		return op.kind == nameLookup || op.kind == nameList
	case cutOp:
		return op.kind == cutRead
	}
	return false
}

// culprit returns the first operation whose reply makes a history impossible, meaning that the
// check fails once that reply and all earlier replies are known.
func (o *oracle) culprit(key string, model porcupine.Model) *record {
	var done []*record
	for _, recorded := range o.histories[key] {
		if recorded.state == recordDone {
			done = append(done, recorded)
		}
	}

	slices.SortFunc(done, func(a, b *record) int { return cmp.Compare(a.ret, b.ret) })

	// The whole history is known to be illegal, so the last operation needs no check.
	i := sort.Search(len(done)-1, func(i int) bool {
		ops := o.operations(key, done[i].ret)
		return porcupine.CheckOperationsTimeout(model, ops, judgeTimeout) == porcupine.Illegal
	})
	return done[i]
}

// historyLines is the number of history lines written to the log.
const historyLines = 24

// describeHistory logs the end of a history, up to the offending operation.
func (o *oracle) describeHistory(key string, wrong *record) {
	if o.world.cfg.Log == nil {
		return
	}

	all := slices.Clone(o.histories[key])
	all = slices.DeleteFunc(all, func(recorded *record) bool { return recorded.call > wrong.ret })
	slices.SortStableFunc(all, func(a, b *record) int { return cmp.Compare(a.call, b.call) })
	if skip := len(all) - historyLines; skip > 0 {
		all = all[skip:]
	}

	fmt.Fprintf(o.world.cfg.Log, "history of %s:\n", key)
	for _, recorded := range all {
		mark := " "
		if recorded == wrong {
			mark = "*"
		}
		until := "-"
		if recorded.until != 0 {
			until = fmt.Sprintf("%.6f", float64(recorded.until)/1e9)
		}
		fmt.Fprintf(o.world.cfg.Log, " %s %10.6f..%-10s process %d: %s -> %s\n",
			mark, float64(recorded.at)/1e9, until, recorded.process, brief(recorded.in), brief(recorded.out))
	}
}

// brief formats an operation with shortened handles.
func brief(v any) string {
	if op, ok := v.(nameOp); ok {
		short := func(id string) string { return fmt.Sprintf("%x", digest([]byte(id))&0xffff) }
		return fmt.Sprintf("%v %d %d status %d file %s list %s %s %s %s",
			op.kind, op.source, op.target, op.status, short(op.id),
			short(op.list[0]), short(op.list[1]), short(op.list[2]), short(op.list[3]))
	}
	return fmt.Sprintf("%+v", v)
}
