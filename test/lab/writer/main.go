// Command writer repeatedly writes 4 KiB to a file on an NFS export and waits for each write to be
// stable, as a database does. It prints the time of each acknowledgment in nanoseconds since 1970.
// With -remount, it opens a new connection for each write.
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
	slots       = 256 // written round robin
	// rest is the pause between two writes. Waits of a few milliseconds are not of interest, and
	// the machine has other work to do.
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

// write mounts the export, writes to the file the given number of times, and unmounts.
func write(ctx context.Context, target, name string, writes uint64) error {
	address, export, err := nfsclient.ParseTarget(target)
	if err != nil {
		return err
	}
	client, err := nfsclient.Mount(ctx, nfsclient.Config{Address: address, Export: export})
	if err != nil {
		return err
	}
	file, err := client.Open(ctx, client.Root(), name, nfsclient.OpenOptions{Create: nfsclient.Unchecked})
	if err != nil {
		return err
	}

	record := make([]byte, recordBytes)
	for i := range writes {
		if err := file.Write(ctx, record, i%slots*recordBytes); err != nil {
			return err
		}
		fmt.Println(time.Now().UnixNano())
		time.Sleep(rest)
	}

	closeErr := file.Close(ctx)
	return errors.Join(closeErr, client.Close(ctx))
}
