package activity

import (
	"context"
	"net/http"
	"slices"
	"time"

	"holdfast/client/api"
)

const (
	// minKnown is the time for which a volume's load must be known to give a point.
	minKnown  = StepLength / 5
	maxPoints = 800
)

// span is the slots that answer a query.
type span struct {
	tier        int
	first, last int64
	now         time.Time     // on the shared clock
	ahead       time.Duration // of this node's wall clock
}

// spanOf chooses the finest tier that covers a query with at most maxPoints.
func (s *Service) spanOf(options api.HistoryOptions) (span, error) {
	now := s.clock.now()
	ahead := s.cfg.Now().Sub(now).Round(StepLength)

	until := now
	if !options.Until.IsZero() {
		until = options.Until.Add(-ahead)
	}
	since := until.Add(-time.Hour)
	if !options.Since.IsZero() {
		since = options.Since.Add(-ahead)
	}
	if !since.Before(until) {
		return span{}, api.Errorf(http.StatusBadRequest,
			"the period does not start before its end, which is %s: choose an earlier start",
			until.Add(ahead).Format(time.RFC3339))
	}

	var chosen span
	for i, tier := range tiers {
		oldest, _ := tier.window(now)
		first := tier.slotAt(since)
		last := min(tier.slotAt(until.Add(-time.Nanosecond)), tier.slotAt(now))
		chosen = span{tier: i, first: max(first, oldest), last: last, now: now, ahead: ahead}
		if first >= oldest && last-first < maxPoints {
			break
		}
	}
	return chosen, nil
}

// timeOf returns the time of a slot's point. That of an unfinished slot is the present.
func (s span) timeOf(slot int64) time.Time {
	end := tiers[s.tier].end(slot)
	if end.After(s.now) {
		end = s.now.Truncate(time.Second)
	}
	return end.Add(s.ahead).UTC()
}

// History returns a volume's load during the last hour.
func (s *Service) History(ctx context.Context, volume string, _ api.None) (api.History, error) {
	return s.VolumeHistory(ctx, volume, api.HistoryOptions{})
}

// VolumeHistory returns a volume's load and space.
func (s *Service) VolumeHistory(ctx context.Context, volume string, options api.HistoryOptions) (api.History, error) {
	ids, err := s.volumeIDs(volume)
	if err != nil || len(ids) == 0 {
		return api.History{}, err
	}
	span, err := s.spanOf(options)
	if err != nil {
		return api.History{}, err
	}

	wanted := func(id uint32) bool { return slices.Contains(ids, id) }
	unshared := s.askRelease10(ctx, ids[0], span)
	history := api.History{Step: tiers[span.tier].step, Points: []api.HistoryPoint{}}
	for slot := span.first; slot <= span.last; slot++ {
		sum := unshared[slot]
		for _, frame := range s.store.at(span.tier, slot) {
			for _, totals := range decode(frame.Data, wanted).volumes {
				sum.merge(&totals)
			}
		}
		if sum.led >= minKnown {
			history.Points = append(history.Points, sum.point(span.timeOf(slot)))
		}
	}
	return history, nil
}

// NodeHistory returns a node's use of its machine.
func (s *Service) NodeHistory(_ context.Context, name string, options api.HistoryOptions) (api.NodeHistory, error) {
	state, err := s.state()
	if err != nil {
		return api.NodeHistory{}, err
	}
	node := state.NodeNamed(name)
	if node == nil {
		var names []string
		for i := range state.Nodes {
			names = append(names, state.Nodes[i].Name)
		}
		return api.NodeHistory{}, api.NotFound("node", name, names)
	}
	span, err := s.spanOf(options)
	if err != nil {
		return api.NodeHistory{}, err
	}

	history := api.NodeHistory{Step: tiers[span.tier].step, Points: []api.NodePoint{}}
	for slot := span.first; slot <= span.last; slot++ {
		if frame := s.store.frame(span.tier, slot, node.Number); frame.Steps > 0 {
			measured := decode(frame.Data, noVolumes)
			point := measured.machine.point(span.timeOf(slot), frame.Steps)
			point.Disks = measured.disks
			history.Points = append(history.Points, point)
		}
	}
	return history, nil
}

// Step is the load of one volume during the part of a step for which a node led it, as nodes of
// release 1.0 exchange it.
type Step struct {
	// End is when the step ended, relative to now.
	End time.Duration `json:"end"`
	// Led is how long the node led the volume during the step.
	Led time.Duration `json:"led"`
	Counts
}

// Steps implements Peer. It leaves out the frames of other nodes, because the caller asks them too.
func (s *Service) Steps(_ context.Context, volume uint32) ([]Step, error) {
	now := s.clock.now()
	tier := tiers[finest]
	wanted := func(id uint32) bool { return id == volume }

	var steps []Step
	for slot := tier.slotAt(now.Add(-time.Hour)); slot <= tier.slotAt(now); slot++ {
		frame := s.store.frame(finest, slot, s.cfg.Self)
		for _, totals := range decode(frame.Data, wanted).volumes {
			steps = append(steps, Step{End: tier.end(slot).Sub(now), Led: totals.led, Counts: totals.Counts})
		}
	}
	return steps, nil
}

// askRelease10 returns, by slot, the load of a volume on the nodes that share no frames.
func (s *Service) askRelease10(ctx context.Context, volume uint32, span span) map[int64]volumeTotals {
	ctx, cancel := context.WithTimeout(ctx, topTimeout)
	defer cancel()

	sums := map[int64]volumeTotals{}
	for node := range s.release10.Range {
		peer, err := s.peer(node.(uint64))
		if err != nil {
			continue
		}

		steps, _ := peer.Steps(ctx, volume) // a missing node leaves a gap
		for _, step := range steps {
			middle := span.now.Add(step.End - StepLength/2)
			slot := tiers[span.tier].slotAt(middle)
			sum := sums[slot]
			sum.merge(&volumeTotals{Counts: step.Counts, led: step.Led})
			sums[slot] = sum
		}
	}
	return sums
}
