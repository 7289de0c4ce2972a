// Command writer writes 4 KiB to a file of an NFS export, waits until they are stable, and
// continues with the next, as a database does. For each write it prints when it was acknowledged,
// in nanoseconds since 1970. With -remount it makes a new connection for each write.
package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math"
	"os"
	"time"

	"holdfast/internal/wire/nfsclient"
)

const (
	recordBytes = 4096
	places      = 256 // that are written in turn
	// rest is the time between two writes: a wait of milliseconds is not what is looked for, and
	// the machine has others to serve.
	rest = 5 * time.Millisecond
)

func main() {
	remount := flag.Bool("remount", false, "mount the export anew for each write")
	flag.Parse()
	if flag.NArg() != 2 {
		fmt.Fprintln(os.Stderr, "usage: writer [-remount] HOST:/EXPORT FILE")
		os.Exit(2)
	}
	writes := uint64(math.MaxUint64)
	if *remount {
		writes = 1
	}
	for {
		if err := write(context.Background(), flag.Arg(0), flag.Arg(1), writes); err != nil {
			fmt.Fprintln(os.Stderr, "writer:", err)
			os.Exit(1)
		}
	}
}

// write mounts the export, writes to the file a number of times, and unmounts.
func write(ctx context.Context, target, name string, writes uint64) error {
	address, export, err := nfsclient.ParseTarget(target)
	if err != nil {
		return err
	}
	c, err := nfsclient.Mount(ctx, nfsclient.Config{Address: address, Export: export})
	if err != nil {
		return err
	}
	f, err := c.Open(ctx, c.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}
	record := make([]byte, recordBytes)
	for i := range writes {
		if err := f.Write(ctx, record, i%places*recordBytes, nfsclient.FileSync); err != nil {
			return err
		}
		fmt.Println(time.Now().UnixNano())
		time.Sleep(rest)
	}
	return errors.Join(f.Close(ctx), c.Close(ctx))
}
