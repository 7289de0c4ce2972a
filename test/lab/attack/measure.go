package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"time"
)

// row is the result of an attack.
type row struct {
	attack
	gained string    // empty if the attack failed
	usual  latencies // just before the attack
	felt   latencies
	mount  time.Duration // duration of a new mount
}

// measure runs the matching attacks in turn, with a quiet period before each.
func (f *field) measure(ctx context.Context, each time.Duration, match string) error {
	b, err := newBystander(ctx, f)
	if err != nil {
		return err
	}
	f.root, f.file = []byte(b.client.Root()), []byte(b.file.Handle())
	var rows []row
	var worked []error
	for i, a := range attacks {
		if !strings.Contains(a.what, match) {
			continue
		}
		r := row{attack: a}
		if err := b.work(ctx, each, &r.usual); err != nil {
			return err
		}
		if err := f.runUnderAttack(ctx, i, each, b, &r); err != nil {
			return fmt.Errorf("%s %s: %w", a.attacker, a.what, err)
		}
		if r.gained != "" {
			worked = append(worked, fmt.Errorf("%s %s: it works: %s", a.attacker, a.what, r.gained))
		}
		rows = append(rows, r)
	}
	printTable(rows)
	return errors.Join(worked...)
}

// runUnderAttack makes the bystander work and mount during an attack. The adversary is a separate
// low-priority process, because a real adversary would not share the servers' machine.
func (f *field) runUnderAttack(ctx context.Context, i int, each time.Duration, b *bystander, r *row) error {
	cmd := exec.CommandContext(ctx, "nice", "-n", "10", os.Args[0], "-do", fmt.Sprint(i), "-each", (each + time.Second).String(), "-server", f.server,
		"-from", fmt.Sprintf("%s,%s,%s", f.bystander, f.neighbor, f.outsider), "-handles", fmt.Sprintf("%x,%x", f.root, f.file))
	var said strings.Builder
	cmd.Stderr = &said
	if err := cmd.Start(); err != nil {
		return err
	}
	mounted := make(chan error, 1)
	go func() {
		var err error
		r.mount, err = b.mountAgain(ctx)
		mounted <- err
	}()
	err := errors.Join(b.work(ctx, each, &r.felt), <-mounted)
	var failed *exec.ExitError
	if ended := cmd.Wait(); errors.As(ended, &failed) {
		r.gained = strings.TrimSpace(said.String())
	} else if err == nil {
		err = ended
	}
	return err
}

func printTable(rows []row) {
	fmt.Println("| attacker | what it does | result | p99 before | p99 | longest | mount |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- |")
	for _, r := range rows {
		outcome := "fails"
		if r.gained != "" {
			outcome = "WORKS: " + r.gained
		}
		fmt.Printf("| %s | %s | %s | %s | %s | %s | %s |\n", r.attacker, r.what, outcome, ms(r.usual.p99()), ms(r.felt.p99()), ms(r.felt.longest()), ms(r.mount))
	}
}

func ms(d time.Duration) string { return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond)) }
