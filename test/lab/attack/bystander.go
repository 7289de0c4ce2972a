package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"holdfast/internal/wire/nfsclient"
)

const (
	bystanderName = "the bystander"
	secretExport  = "/secret"
	// writeEvery is the time between two writes of the bystander.
	writeEvery = 5 * time.Millisecond
	// timeout bounds all of the bystander's waits.
	timeout = 30 * time.Second
)

// bystander is a legitimate client that writes and checks its file.
type bystander struct {
	cfg    nfsclient.Config
	client nfsclient.Client
	file   nfsclient.File
}

func newBystander(ctx context.Context, env *environment) (*bystander, error) {
	b := &bystander{
		cfg: nfsclient.Config{Address: env.server, From: env.bystander, Export: secretExport, Name: bystanderName},
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	var err error
	if b.client, err = nfsclient.Mount(ctx, b.cfg); err != nil {
		return nil, err
	}
	b.file, err = b.client.Open(ctx, b.client.Root(), "payroll", nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	return b, err
}

// latencies holds the durations of calls.
type latencies []time.Duration

func (f latencies) p99() time.Duration {
	slices.Sort(f)
	return f[len(f)*99/100]
}

func (f latencies) longest() time.Duration { return slices.Max(f) }

// work writes for the duration and appends the latencies to samples. It returns an error if the
// client loses its session or its open.
func (b *bystander) work(ctx context.Context, duration time.Duration, samples *latencies) error {
	ctx, cancel := context.WithTimeout(ctx, duration+timeout)
	defer cancel()
	tick := time.NewTicker(writeEvery)
	defer tick.Stop()

	const (
		recordSize  = 4096
		fileRecords = 64
	)
	record := make([]byte, recordSize)
	begun := time.Now()
	for n := uint64(0); time.Since(begun) < duration; n++ {
		start := time.Now()
		if err := b.file.Write(ctx, record, (n%fileRecords)*recordSize); err != nil {
			return fmt.Errorf("the bystander's write: %w", err)
		}
		*samples = append(*samples, time.Since(start))
		<-tick.C
	}

	if b.client.Stats().LostState > 0 {
		return errors.New("the bystander has lost what it had open")
	}
	return nil
}

// mountAgain makes another mount from the bystander's machine.
func (b *bystander) mountAgain(ctx context.Context) (time.Duration, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()

	cfg := b.cfg
	cfg.Name = "" // another client
	start := time.Now()
	client, err := nfsclient.Mount(ctx, cfg)
	if err != nil {
		return 0, fmt.Errorf("the bystander's new mount: %w", err)
	}
	took := time.Since(start)
	return took, client.Close(ctx)
}
