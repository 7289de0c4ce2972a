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
	// localPort is the rpcbind port. The fake status monitor listens there too.
	localPort = 111

	procSet     = 1 // rpcbind procedure
	procUnset   = 2
	procGetPort = 3 // GETADDR in versions 3 and 4
	protoTCP    = 6
)

// nsmState is the NSM state number, which increases each time the machine restarts.
var nsmState atomic.Int32

func init() { nsmState.Store(1) }

// ports stands in for rpcbind and rpc.statd, without which the kernel does not lock NFSv3 files.
type ports struct {
	mu sync.Mutex
	at map[uint32]uint32 // TCP ports, by program
}

// statd emits an event when it is ready, and runs until ctx is done.
func statd(ctx context.Context, _ struct{}, emit func(any)) (any, error) {
	ln, err := (&net.ListenConfig{}).Listen(ctx, "tcp4", fmt.Sprintf(":%d", localPort))
	if err != nil {
		return nil, err
	}
	emit(struct{}{})
	s := rpc.NewServer(rpc.ServerConfig{Conn: rpc.ConnConfig{Handler: &ports{at: map[uint32]uint32{rpc.ProgNSM: localPort}}}})
	return nil, s.Serve(ctx, ln)
}

// Handle accepts every registration and monitoring request.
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
		e.Uint32(0) // monitoring succeeded
		e.Uint32(uint32(nsmState.Load()))
	default:
		p.answer(&call, &e)
	}
	_ = c.Send(e.Bytes()) // the kernel retries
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

// portIn returns the port in a universal address.
func portIn(universal string) uint32 {
	parts := strings.Split(universal, ".")
	if len(parts) < 2 {
		return 0
	}
	high, _ := strconv.Atoi(parts[len(parts)-2])
	low, _ := strconv.Atoi(parts[len(parts)-1])
	return uint32(high<<8 | low)
}

// RestartedArgs describes the notification that a machine sends after a restart.
type RestartedArgs struct {
	Server string // the server's IP address
	Name   string
	State  int32
	// Forged means that another machine sends the notification and must get no reply.
	Forged bool
}

// forgedTimeout is how long to wait for a reply to a forged notification.
const forgedTimeout = 2 * time.Second

// restarted sends SM_NOTIFY over UDP, as sm-notify does, and waits for the reply.
func restarted(ctx context.Context, a RestartedArgs, _ func(any)) (any, error) {
	if !a.Forged {
		nsmState.Store(a.State)
	}
	port, err := ask(ctx, a.Server, localPort, rpc.ProgPortmap, 2, procGetPort, func(e *xdr.Encoder) {
		for _, v := range []uint32{rpc.ProgNSM, 1, 17, 0} { // over UDP
			e.Uint32(v)
		}
	})
	if err != nil {
		return nil, err
	}
	const procNotify = 6
	if a.Forged {
		limited, cancel := context.WithTimeout(ctx, forgedTimeout)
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

// retryInterval is how long to wait for a reply before repeating a call, as sm-notify does.
const retryInterval = time.Second

// ask makes a call over UDP from a reserved port, as servers require.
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
		if err := c.SetDeadline(time.Now().Add(retryInterval)); err != nil {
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
