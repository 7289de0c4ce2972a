package monitor

import (
	"context"
	"slices"
	"sync"
	"time"

	"holdfast/internal/admin/api"
	"holdfast/internal/base/wait"
	"holdfast/internal/network/address"
	"holdfast/internal/network/reach"
	"holdfast/internal/node/peerreport"
	"holdfast/internal/raft/replica"
)

// doubtLasts is for how long a node that takes the lead over stands by it that the address did not
// answer it before. By then another one has asked it here, and tells for itself.
const doubtLasts = 3 * time.Second

// addressCheck is what comes of asking one of a volume's addresses as a client does, while another
// node leads. It outlasts a change of the leader: clients that wait do so until they get an answer,
// not until somebody else is to give it.
type addressCheck struct {
	mu        sync.Mutex
	questions reach.Questions
	// since is when the first of the answers came that have come without a gap, or from when on
	// there was none.
	since    time.Time
	answered bool // the last question
	ever     bool // one of the questions
	last     time.Time
	problem  string
	leads    time.Time // since when this node leads itself; zero if it does not
}

// begin forgets what was: this node could not tell, or begins to ask.
func (q *addressCheck) begin() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.questions, q.since, q.leads = reach.Questions{}, time.Now(), time.Time{}
	q.answered, q.ever = false, false
}

// lead notes that this node leads itself, so that it cannot ask.
func (q *addressCheck) lead() {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.leads.IsZero() {
		q.leads = time.Now()
	}
}

// note takes what came of a question, and reports whether that changes what the questions amount
// to.
func (q *addressCheck) note(err error) bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	was, now := q.questions.Answer(), time.Now()
	switch {
	case err != nil && q.answered:
		q.since = q.last // clients may have waited from then on
	case err == nil && !q.answered:
		q.since = now
	}
	q.questions.Note(err == nil)
	q.answered, q.ever, q.last, q.problem = err == nil, q.ever || err == nil, now, ""
	if err != nil {
		q.problem = err.Error()
	}
	return q.questions.Answer() != was
}

// get returns what the questions amount to for the leader, which is another node.
func (q *addressCheck) get() reach.Answer {
	q.mu.Lock()
	defer q.mu.Unlock()
	if !q.leads.IsZero() {
		return reach.NotAsked
	}
	return q.questions.Answer()
}

// doubts reports whether this node, which leads, got no answer before it did, and nobody can have
// told yet whether that is over.
func (q *addressCheck) doubts() bool {
	q.mu.Lock()
	defer q.mu.Unlock()
	return !q.leads.IsZero() && time.Since(q.leads) < doubtLasts && q.questions.Answer() == reach.Silent
}

// status is for people what the questions amount to.
func (q *addressCheck) status(by, address string) api.Answer {
	q.mu.Lock()
	defer q.mu.Unlock()
	return api.Answer{
		By: by, Address: address, OK: q.answered, For: time.Since(q.since), Never: !q.ever, Ago: time.Since(q.last), Detail: q.problem,
	}
}

// Answers are what this node got from the volume's addresses, for status, without those that it has
// not asked, or where it is itself what is cut off. A leader tells of its clients, who get answers
// or do not.
func (m *Monitor) Answers() []api.Answer {
	var all []api.Answer
	name, leads := m.Name, m.server.IsServing()
	for i, n := range *m.networks.Load() {
		address := n.at.Addr.String()
		switch {
		case n.lacks.Load() != 0:
		case leads && i == 0 && m.clientsServed.Load():
			all = append(all, api.Answer{By: name, Address: address, OK: true})
		case leads && n.check.doubts() && m.canBeAsked(), !leads && n.check.get() != reach.NotAsked:
			all = append(all, n.check.status(name, address))
		}
	}
	return all
}

// doubts reports whether this node leads and has not been seen yet to answer, while the last leader
// did not.
func (m *Monitor) doubts() bool {
	networks := *m.networks.Load()
	return len(networks) > 0 && networks[0].check.doubts()
}

// canBeAsked reports whether another member is there that will ask this node, which leads, as
// clients do.
func (m *Monitor) canBeAsked() bool {
	return slices.ContainsFunc(m.server.Status().Peers, func(p replica.PeerStatus) bool {
		told, _ := peerreport.Decode(p.Report)
		v, known := reach.DecodeView([]byte(told.View))
		return p.Active && !p.Witness && (!known || v.Up && len(v.Reached) > 0)
	})
}

// ask asks the address until ctx ends.
func (n *clientNetwork) ask(ctx context.Context) {
	m := n.m
	n.check.begin()
	for ctx.Err() == nil {
		leader, changed := m.server.Leader()
		limited, stop := until(ctx, changed)
		switch leader {
		case m.Node:
			n.check.lead()
			<-limited.Done()
			if now, _ := m.server.Leader(); now != leader {
				n.check.begin()
			}
		case 0:
			<-limited.Done()
		default:
			n.askLeader(limited)
		}
		stop()
	}
}

// until returns a context that ends with ctx or when a channel is closed. stop has to be called.
func until(ctx context.Context, closed <-chan struct{}) (_ context.Context, stop func()) {
	ctx, cancel := context.WithCancel(ctx)
	var work sync.WaitGroup
	wait.Go(ctx, &work, func() {
		select {
		case <-closed:
			cancel()
		case <-ctx.Done():
		}
	})
	return ctx, func() {
		cancel()
		work.Wait()
	}
}

// askLeader asks another node until ctx ends, with its lead.
func (n *clientNetwork) askLeader(ctx context.Context) {
	asker := reach.Asker{Address: n.at.Addr}
	defer asker.Close()
	for ctx.Err() == nil {
		asked, pause := time.Now(), wait.UntilBeat(reach.AskEvery)
		if !n.inside.Load() {
			n.check.begin()
		} else if !n.question(ctx, &asker) {
			pause = reach.AskEvery // questions in vain are counted, and stand for a time
		}
		wait.Pause(ctx, time.Until(asked.Add(pause)))
	}
}

// question asks once, and reports whether there was an answer. That there is none counts only where
// this node reaches others in the network: without them its own cable may be out, or have been
// plugged in a moment ago.
func (n *clientNetwork) question(ctx context.Context, asker *reach.Asker) bool {
	reached := n.reaches.Load()
	asker.Device = *n.link.Load()
	err := asker.Ask(ctx)
	if err != nil && ctx.Err() == nil {
		// Clients may have been told better than this machine who has the address.
		if err := address.ForgetNeighbour(asker.Device, asker.Address.Addr()); err != nil {
			n.m.Log.Debug("the next question may go to the wrong machine", "err", err)
		}
	}
	switch {
	case ctx.Err() != nil:
	case err != nil && !(reached && n.reaches.Load()):
		n.check.begin()
	case n.check.note(err):
		n.m.Wake()
	}
	return err == nil
}
