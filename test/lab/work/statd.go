package work

import (
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"holdfast/internal/wire/rpc"
	"holdfast/internal/wire/xdr"
)

func init() {
	registry["statd"] = with(statd)
	registry["restarted"] = with(restarted)
}

const (
	// localPort is that of rpcbind; our status monitor is there, too.
	localPort = 111

	procSet     = 1 // of rpcbind
	procUnset   = 2
	procGetPort = 3 // GETADDR in versions 3 and 4
	protoTCP    = 6
)

// nsmState is the number that grows with each restart of the machine.
var nsmState atomic.Int32

func init() { nsmState.Store(1) }

// ports stands in for rpcbind and rpc.statd, without which the kernel locks no files of NFSv3.
type ports struct {
	mu sync.Mutex
	at map[uint32]uint32 // those of programs by TCP
}

// statd says when it is there, and continues until ctx ends.
func statd(ctx context.Context, _ struct{}, emit func(any)) (any, error) {
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", fmt.Sprintf(":%d", localPort))
	if err != nil {
		return nil, err
	}
	emit(struct{}{})
	s := rpc.NewServer(rpc.ServerConfig{Conn: rpc.ConnConfig{Handler: &ports{at: map[uint32]uint32{rpc.ProgNSM: localPort}}}})
	return nil, s.Serve(ctx, ln)
}

// Handle registers and monitors whatever is asked for.
func (p *ports) Handle(c *rpc.Conn, rec rpc.Record) {
	defer rec.Done()
	var call rpc.Call
	if err := rpc.ParseCall(rec.Bytes(), &call); err != nil {
		c.Fail(err)
		return
	}
	var e xdr.Encoder
	rpc.AppendAccepted(&e, call.XID, rpc.Success)
	switch {
	case call.Proc == 0:
	case call.Prog == rpc.ProgNSM:
		e.Uint32(0) // it is monitored
		e.Uint32(uint32(nsmState.Load()))
	default:
		p.answer(&call, &e)
	}
	_ = c.Send(e.Bytes()) // the kernel asks again
}

func (p *ports) answer(call *rpc.Call, e *xdr.Encoder) {
	p.mu.Lock()
	defer p.mu.Unlock()
	d := xdr.NewDecoder(call.Args)
	prog, _ := d.Uint32(), d.Uint32()
	tcp, port := true, uint32(0)
	if call.Vers == 2 {
		tcp, port = d.Uint32() == protoTCP, d.Uint32()
	} else {
		tcp, port = d.String(100) == "tcp", portIn(d.String(100))
	}
	switch {
	case call.Proc == procSet && tcp:
		p.at[prog] = port
	case call.Proc == procUnset && tcp && prog != rpc.ProgNSM:
		delete(p.at, prog)
	case call.Proc == procGetPort && call.Vers == 2:
		e.Uint32(p.at[prog])
		return
	case call.Proc == procGetPort:
		e.String(fmt.Sprintf("127.0.0.1.%d.%d", p.at[prog]>>8, p.at[prog]&0xff))
		return
	}
	e.Bool(true)
}

// portIn is the port in a universal address.
func portIn(universal string) uint32 {
	parts := strings.Split(universal, ".")
	if len(parts) < 2 {
		return 0
	}
	high, _ := strconv.Atoi(parts[len(parts)-2])
	low, _ := strconv.Atoi(parts[len(parts)-1])
	return uint32(high<<8 | low)
}

// RestartedArgs are what a machine says after a restart.
type RestartedArgs struct {
	Server string // its IP address
	Name   string
	State  int32
	// Forged: somebody else says it, and is to get no answer.
	Forged bool
}

// forgedPatience is how long an answer to a forged notice is waited for.
const forgedPatience = 2 * time.Second

// restarted sends SM_NOTIFY by UDP, as sm-notify does, and waits for the answer.
func restarted(ctx context.Context, a RestartedArgs, _ func(any)) (any, error) {
	if !a.Forged {
		nsmState.Store(a.State)
	}
	port, err := ask(ctx, a.Server, localPort, rpc.ProgPortmap, 2, procGetPort, func(e *xdr.Encoder) {
		for _, v := range []uint32{rpc.ProgNSM, 1, 17, 0} { // by UDP
			e.Uint32(v)
		}
	})
	if err != nil {
		return nil, err
	}
	const procNotify = 6
	if a.Forged {
		limited, cancel := context.WithTimeout(ctx, forgedPatience)
		defer cancel()
		ctx = limited
	}
	_, err = ask(ctx, a.Server, xdr.NewDecoder(port).Uint32(), rpc.ProgNSM, 1, procNotify, func(e *xdr.Encoder) {
		e.String(a.Name)
		e.Uint32(uint32(a.State))
	})
	if a.Forged && err == nil {
		return nil, errors.New("a forged notice is answered")
	}
	if a.Forged && errors.Is(err, os.ErrDeadlineExceeded) {
		return nil, nil
	}
	return nil, err
}

// askAgain is how long an answer is waited for before a call is repeated, as sm-notify does.
const askAgain = time.Second

// ask makes a call by UDP from a reserved port, as servers want it.
func ask(ctx context.Context, server string, port, prog, vers, proc uint32, args func(e *xdr.Encoder)) ([]byte, error) {
	d := net.Dialer{LocalAddr: &net.UDPAddr{Port: 999}}
	c, err := d.DialContext(ctx, "udp4", fmt.Sprintf("%s:%d", server, port))
	if err != nil {
		return nil, err
	}
	defer c.Close()
	var e xdr.Encoder
	rpc.AppendCall(&e, 1, prog, vers, proc, &rpc.Auth{})
	args(&e)
	reply := make([]byte, 1024)
	n, err := 0, os.ErrDeadlineExceeded
	for errors.Is(err, os.ErrDeadlineExceeded) && ctx.Err() == nil {
		if err := c.SetDeadline(time.Now().Add(askAgain)); err != nil {
			return nil, err
		}
		if _, err := c.Write(e.Bytes()); err != nil {
			return nil, err
		}
		n, err = c.Read(reply)
	}
	if err != nil {
		return nil, fmt.Errorf("program %d at port %d does not answer: %w", prog, port, err)
	}
	_, results, err := rpc.ParseReply(reply[:n])
	return results, err
}
