// Command attack attacks a volume and measures the impact on a legitimate client. It prints a table
// row for each attack and exits with code 1 if any attack succeeded.
//
// It uses three local addresses: the bystander's, which may use the export /secret, a neighbor's,
// which may use /pub, and that of an unauthorized client, which no export allows.
package main

import (
	"context"
	"encoding/hex"
	"flag"
	"fmt"
	"net/netip"
	"os"
	"strings"
	"time"
)

// environment describes the server and the clients that take part in the attacks.
type environment struct {
	server                        string // host:port
	bystander, neighbor, outsider netip.Addr
	// root and file are the bystander's file handles.
	root, file []byte
}

// attack is an action that must neither succeed nor affect other clients.
type attack struct {
	attacker, what string
	// run continues until the context is done, and returns an error if the attack succeeded.
	run func(context.Context, *environment) error
}

func main() {
	server := flag.String("server", "", "`address` of the volume")
	from := flag.String("from", "", "`addresses` of the bystander, the neighbor and the unlisted client")
	each := flag.Duration("each", 3*time.Second, "how long each attack lasts")
	match := flag.String("match", "", "only the attacks that this `text` is a part of")
	attackIndex := flag.Int("do", -1, "do this attack only, and measure nothing")
	handles := flag.String("handles", "", "file `handles` of the bystander's, for -do")
	flag.Parse()

	env, err := newEnvironment(*server, *from, *handles)
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}

	// measure runs this program again for each attack, with -do.
	if *attackIndex >= 0 {
		ctx, cancel := context.WithTimeout(context.Background(), *each)
		err = attacks[*attackIndex].run(ctx, env)
		cancel()
	} else {
		err = env.measure(context.Background(), *each, *match)
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
		os.Exit(1)
	}
}

// newEnvironment parses the flags of the same names as its parameters.
func newEnvironment(server, from, handles string) (*environment, error) {
	env := &environment{server: server}
	clients := []*netip.Addr{&env.bystander, &env.neighbor, &env.outsider}
	for i, text := range strings.SplitN(from, ",", len(clients)) {
		addr, err := netip.ParseAddr(text)
		if err != nil {
			return nil, err
		}
		*clients[i] = addr
	}

	root, file, _ := strings.Cut(handles, ",")
	var err error
	if env.root, err = hex.DecodeString(root); err != nil {
		return nil, err
	}
	env.file, err = hex.DecodeString(file)
	return env, err
}
