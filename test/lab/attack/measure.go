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
	before latencies // just before the attack
	during latencies
	mount  time.Duration // duration of a new mount
}

// measure runs the matching attacks in turn, with a quiet period before each.
func (e *environment) measure(ctx context.Context, each time.Duration, match string) error {
	victim, err := newBystander(ctx, e)
	if err != nil {
		return err
	}
	e.root = []byte(victim.client.Root())
	e.file = []byte(victim.file.Handle())

	var rows []row
	var worked []error
	for i, attack := range attacks {
		if !strings.Contains(attack.what, match) {
			continue
		}

		result := row{attack: attack}
		if err := victim.work(ctx, each, &result.before); err != nil {
			return err
		}
		if err := e.runUnderAttack(ctx, i, each, victim, &result); err != nil {
			return fmt.Errorf("%s %s: %w", attack.attacker, attack.what, err)
		}

		if result.gained != "" {
			worked = append(worked, fmt.Errorf("%s %s: it works: %s", attack.attacker, attack.what, result.gained))
		}
		rows = append(rows, result)
	}

	printTable(rows)
	return errors.Join(worked...)
}

// runUnderAttack makes the bystander work and mount during an attack. The adversary is a separate
// low-priority process, because a real adversary would not share the servers' machine.
func (e *environment) runUnderAttack(
	ctx context.Context, index int, each time.Duration, victim *bystander, result *row,
) error {
	cmd := exec.CommandContext(ctx, "nice", "-n", "10", os.Args[0],
		"-do", fmt.Sprint(index),
		"-each", (each + time.Second).String(), // so that it outlasts the measurement
		"-server", e.server,
		"-from", fmt.Sprintf("%s,%s,%s", e.bystander, e.neighbor, e.outsider),
		"-handles", fmt.Sprintf("%x,%x", e.root, e.file))
	var stderr strings.Builder
	cmd.Stderr = &stderr
	if err := cmd.Start(); err != nil {
		return err
	}

	mounted := make(chan error, 1)
	go func() {
		var err error
		result.mount, err = victim.mountAgain(ctx)
		mounted <- err
	}()
	workErr := victim.work(ctx, each, &result.during)
	err := errors.Join(workErr, <-mounted)

	// The adversary exits with an error if the attack has succeeded.
	waitErr := cmd.Wait()
	var exit *exec.ExitError
	if errors.As(waitErr, &exit) {
		result.gained = strings.TrimSpace(stderr.String())
	} else if err == nil {
		err = waitErr
	}
	return err
}

func printTable(rows []row) {
	fmt.Println("| attacker | what it does | result | p99 before | p99 | longest | mount |")
	fmt.Println("| --- | --- | --- | --- | --- | --- | --- |")
	for _, row := range rows {
		outcome := "fails"
		if row.gained != "" {
			outcome = "WORKS: " + row.gained
		}
		fmt.Printf("| %s | %s | %s | %s | %s | %s | %s |\n",
			row.attacker, row.what, outcome, ms(row.before.p99()), ms(row.during.p99()), ms(row.during.longest()),
			ms(row.mount))
	}
}

func ms(d time.Duration) string { return fmt.Sprintf("%.1f ms", float64(d)/float64(time.Millisecond)) }
