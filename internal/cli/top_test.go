package cli

import (
	"context"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"holdfast/client/api"
)

func (f *fakeNode) Top(_ context.Context, o api.TopOptions) (api.Top, error) {
	if o.Volume == "none" {
		return api.Top{}, api.NotFound("volume", o.Volume, []string{"main"})
	}

	f.mu.Lock()
	defer f.mu.Unlock()
	return f.top, nil
}

func busyTop() api.Top {
	busy := api.Load{
		Ops:          1234.4,
		ReadBytes:    80 << 20,
		WrittenBytes: 1500,
		Latency:      120 * time.Microsecond,
		MaxLatency:   35 * time.Millisecond,
	}
	slow := api.Load{Ops: 0.3, Latency: 1200 * time.Millisecond, MaxLatency: 12 * time.Second}
	rows := func(a, b string) []api.TopRow {
		return []api.TopRow{{Volume: "main", Name: a, Load: busy}, {Volume: "home", Name: b, Load: slow}}
	}

	return api.Top{
		Window:  7 * time.Second,
		Volumes: rows("main", "home"),
		Clients: rows("10.0.0.71", "fd00::72"),
		Users:   rows("uid 1000", "anonymous"),
		Exports: rows("/data", "/home"),
		Files:   rows("/data/projects/2026/images/evil\x1b[2J\u009b2J\n.img", "inode 78"),
	}
}

func TestTop(t *testing.T) {
	fake := newFake(t)
	session := newSession(fake)
	set := func(top api.Top) {
		fake.mu.Lock()
		defer fake.mu.Unlock()
		fake.top = top
	}

	set(api.Top{Window: 5 * time.Second})
	session.run(ExitOK, "top")

	top := busyTop()
	set(top)
	session.run(ExitOK, "top")
	session.run(ExitOK, "top", "main", "--by", "files", "-o", "json")
	session.run(ExitFailed, "top", "none")
	session.run(ExitUsage, "top", "--sort", "size")
	session.run(ExitUsage, "top", "--by", "groups")

	top.Missing = []string{"c"}
	set(top)
	session.run(ExitAttention, "top", "--by", "users,clients", "-n", "1")

	if strings.ContainsAny(session.text.String(), "\x1b\u009b") {
		t.Error("a file name reached the terminal unescaped")
	}
	golden(t, "top.txt", session.text.String())
}

func TestTopFitsTheScreen(t *testing.T) {
	top := busyTop()
	for height, want := range map[int]int{22: 21, 21: 16} {
		var screen strings.Builder
		rows := rowsThatFit(&top, topLists, 10, height)
		if err := printTop(&screen, false /* colors */, &top, topLists, rows, 80); err != nil {
			t.Fatal(err)
		}

		if got := strings.Count(screen.String(), "\n"); got != want {
			t.Errorf("%d lines on a screen of %d, want %d", got, height, want)
		}
		for line := range strings.SplitSeq(screen.String(), "\n") {
			if utf8.RuneCountInString(line) > 80 {
				t.Errorf("got a line of %d columns, want at most 80: %s", utf8.RuneCountInString(line), line)
			}
		}
	}
}

func fakeVolumeHistory(_ context.Context, _ string, period api.HistoryOptions) (api.History, error) {
	busy := api.HistoryPoint{Time: period.Since, Load: busyTop().Volumes[0].Load, P50: 9e4, P95: 2e6, P99: 2e7}
	idle := api.HistoryPoint{Time: period.Until, UsedBytes: 5 << 30, SnapshotBytes: 1 << 30}
	return api.History{Step: time.Hour, Points: []api.HistoryPoint{busy, idle}}, nil
}

func fakeNodeHistory(_ context.Context, node string, period api.HistoryOptions) (api.NodeHistory, error) {
	if node != "a" {
		return api.NodeHistory{}, nil
	}
	point := api.NodePoint{Time: period.Since, CPUPercent: 41.5, MemoryBytes: 1 << 30, DiskLatency: 3e6, SentBytes: 9e6}
	point.Disks = []api.DiskPoint{{UsedBytes: 1 << 33}, {Name: "big", Fast: true, UsedBytes: 1 << 30}}
	return api.NodeHistory{Step: time.Hour, Points: []api.NodePoint{point}}, nil
}

func TestTopHistory(t *testing.T) {
	session := newSession(newFake(t))
	session.run(ExitOK, "top", "main", "--since", "2026-01-04", "--until", "2026-01-04")
	session.run(ExitOK, "top", "--machine", "a", "--since", "2026-01-04")
	session.run(ExitOK, "top", "--machine", "a", "--since", "2026-01-04", "-o", "json")
	session.run(ExitOK, "top", "--machine", "b")
	session.run(ExitUsage, "top", "main", "--machine", "a")
	session.run(ExitUsage, "top", "--since", "yesterday")
	session.run(ExitUsage, "top", "--since", "1h", "--by", "files")
	golden(t, "top-history.txt", session.text.String())
}
