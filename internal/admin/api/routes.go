package api

import (
	"encoding/json"
	"net/http"
	"slices"
	"strconv"

	"holdfast/internal/admin/doctor"
	"holdfast/internal/cluster"
	"holdfast/internal/cluster/config"
)

// route is one API endpoint. docs/reference/api.md is generated from the routes.
type route struct {
	pattern string // http.ServeMux pattern
	right   cluster.Right
	does    string // description, with parameters in backquotes
	serve   http.HandlerFunc
	// takes and gives are values of the request's and the response's JSON types, or nil if there is
	// no such body.
	takes, gives any
	// stream is set if the size of the request body is unlimited.
	stream bool
}

// handler serves the request if the caller has the required right.
func (rt *route) handler(w http.ResponseWriter, r *http.Request) {
	peer := caller(r).Party
	if err := peer.May(rt.right); err != nil {
		answer(w, nil, err)
		return
	}
	if !rt.stream {
		most := int64(maxBodyBytes)
		if peer == cluster.PartyWitness {
			most = maxWitnessBytes
		}
		r.Body = http.MaxBytesReader(w, r.Body, most)
	}
	rt.serve(w, r)
}

// read returns a GET route that responds with one JSON value.
func read[T any](path string, right cluster.Right, does string, f func(r *http.Request) (T, error)) route {
	var gives T
	return route{pattern: "GET " + path, right: right, does: does, gives: gives, serve: func(w http.ResponseWriter, r *http.Request) {
		v, err := f(r)
		answer(w, v, err)
	}}
}

// act returns a POST route that takes no body.
func act[T any](path string, right cluster.Right, does string, f func(r *http.Request) (T, error)) route {
	rt := read(path, right, does, f)
	rt.pattern = "POST " + path
	return rt
}

// order returns a POST route that takes one JSON value and responds with another.
func order[B, T any](path string, right cluster.Right, does string, f func(r *http.Request, b B) (T, error)) route {
	rt := act(path, right, does, func(r *http.Request) (v T, err error) {
		b, err := body[B](r)
		if err != nil {
			return v, err
		}
		return f(r, b)
	})
	var takes B
	rt.takes = takes
	return rt
}

// routes returns all API routes.
func routes(b Backend) []route {
	return slices.Concat(clusterRoutes(b), certificateRoutes(b), volumeRoutes(b), groupRoutes(b), pairRoutes(b), dataRoutes(b))
}

func clusterRoutes(b Backend) []route {
	return []route{
		read("/v1/status", cluster.RightStatus, "Returns the cluster's status or, with `local`, only this node's view.", func(r *http.Request) (Status, error) {
			// A witness queries each node itself and must not be able to make a node query all the
			// others.
			return b.Status(r.Context(), r.URL.Query().Has("local") || caller(r).Party == cluster.PartyWitness), nil
		}),
		read("/v1/state", cluster.RightRead, "Returns the configuration, without secrets.", func(r *http.Request) (*cluster.State, error) { return b.State(r.Context()) }),
		read("/v1/events", cluster.RightRead, "Returns the events after event number `after`. With `wait`, blocks until there is one.", func(r *http.Request) ([]cluster.Event, error) {
			return events(b, r)
		}),
		read("/v1/doctor", cluster.RightRead, "Checks the node's machine for problems.", func(r *http.Request) ([]doctor.Result, error) { return b.Doctor(r.Context()) }),
		order("/v1/commands", cluster.RightStatus, "Changes the configuration. Responds once the node has applied the change or, with `wait`, once clients see it.", func(r *http.Request, cmd cluster.Command) (cluster.Result, error) {
			return command(b, r, cmd)
		}),
		order("/v1/can-serve", cluster.RightChange, "Checks whether a volume's current and potential nodes could serve it as described. With `here`, checks only this node.", func(r *http.Request, spec config.VolumeSpec) ([]ServeCheck, error) {
			return b.CanServe(r.Context(), spec, r.URL.Query().Has("here"))
		}),
		read("/v1/copies", cluster.RightRead, "Lists the node's own copies of volumes, as candidates for recovery if the other copies are lost.", func(*http.Request) ([]LastCopy, error) { return b.Copies(), nil }),
		recoverRoute(b),
	}
}

// command executes a cluster command if the caller is authorized.
func command(b Backend, r *http.Request, cmd cluster.Command) (res cluster.Result, err error) {
	peer := caller(r)
	if err := peer.Party.May(cmd.RequiredRight(peer.Node)); err != nil {
		return res, err
	}
	if cmd.AddToken != nil && peer.Node == 0 {
		cmd.AddToken.Issuer = peer.Serial
	}
	res, err = b.Do(r.Context(), peer.Name, cmd)
	if err == nil && res.Error == "" && r.URL.Query().Has("wait") {
		awaitEffect(r.Context(), b, &cmd)
	}
	return res, err
}

func certificateRoutes(b Backend) []route {
	return []route{
		order("/v1/tokens", cluster.RightCertify, "Creates a token that lets one machine join.", func(r *http.Request, req TokenRequest) (TokenResult, error) {
			req.Issuer = caller(r).Serial
			return b.Token(r.Context(), caller(r).Name, req)
		}),
		order("/v1/certificates/node", cluster.RightRenew, "Renews the certificate of the calling node.", func(r *http.Request, req CertificateRequest) (CertificateResult, error) {
			return b.NodeCertificate(r.Context(), caller(r).Node, req.Request)
		}),
		order("/v1/certificates/admin", cluster.RightCertify, "Signs an administrator's certificate.", func(r *http.Request, req CertificateRequest) (CertificateResult, error) {
			req.Issuer = caller(r).Serial
			return b.AdminCertificate(r.Context(), caller(r).Name, req)
		}),
	}
}

func volumeRoutes(b Backend) []route {
	return []route{
		act("/v1/volumes/{volume}/check", cluster.RightChange, "Compares the copies of a volume.", func(r *http.Request) (CheckResult, error) {
			return b.Check(r.Context(), caller(r).Name, r.PathValue("volume"))
		}),
		order("/v1/volumes/{volume}/replicate", cluster.RightChange, "Moves a volume from the storage of its failover group to the nodes' own disks. Responds once the first copy is complete.", func(r *http.Request, q ReplicateRequest) (Replicated, error) {
			return b.Replicate(r.Context(), caller(r).Name, r.PathValue("volume"), q)
		}),
		act("/v1/volumes/{volume}/transfer", cluster.RightChange, "Moves a volume to the node `to`, or by default to the best node. Responds once that node is serving.", func(r *http.Request) (TransferResult, error) {
			return b.Transfer(r.Context(), caller(r).Name, r.PathValue("volume"), r.URL.Query().Get("to"))
		}),
		read("/v1/volumes/{volume}/explain", cluster.RightRead, "Explains a volume's placement.", func(r *http.Request) (Explanation, error) {
			return b.Explain(r.Context(), caller(r).Name, r.PathValue("volume"))
		}),
		read("/v1/volumes/{volume}/locks", cluster.RightRead, "Lists the locks, share reservations and delegations that clients hold.", func(r *http.Request) ([]LockStatus, error) {
			return b.Locks(r.Context(), caller(r).Name, r.PathValue("volume"))
		}),
		act("/v1/volumes/{volume}/clients/{client}/release", cluster.RightChange, "Drops a client by its number, or all clients of a machine by the machine's name or address, along with all their state.", func(r *http.Request) ([]ClientStatus, error) {
			return b.Release(r.Context(), caller(r).Name, r.PathValue("volume"), r.PathValue("client"))
		}),
		read("/v1/volumes/{volume}/leader", cluster.RightRead, "Returns a volume's leader as soon as it differs from node number `known`, or otherwise after a few seconds.", func(r *http.Request) (res LeaderResult, err error) {
			known, err := number(r, "known", "of a node")
			if err != nil {
				return res, err
			}
			return b.Leader(r.Context(), r.PathValue("volume"), known)
		}),
		read("/v1/volumes/{volume}/sums", cluster.RightData, "Returns the file checksums, by inode, of the node's copy at the `index` of a check.", func(r *http.Request) (map[uint64]uint32, error) {
			index, err := number(r, "index", "of a check")
			if err != nil {
				return nil, err
			}
			return b.FileSums(r.PathValue("volume"), index), nil
		}),
	}
}

// dataRoutes returns the routes that transfer whole volumes, as streams rather than JSON.
func dataRoutes(b Backend) []route {
	return []route{
		{
			pattern: "GET /v1/volumes/{volume}/backup", right: cluster.RightData,
			does:  "Streams a backup of the changes after index `since`, or by default a full backup. `here` reads this node's copy, `as-is` does so even if the copy may be stale, and `kept` names a copy that was set aside.",
			serve: func(w http.ResponseWriter, r *http.Request) { backup(b, w, r) },
		},
		{
			pattern: "POST /v1/restore", right: cluster.RightData, stream: true,
			does:  "Creates a volume from a full backup and its incremental backups, concatenated in the body. The header `" + headerVolume + "` holds its specification. With `take_over=true`, the volume replaces the one that was backed up.",
			serve: func(w http.ResponseWriter, r *http.Request) { restore(b, w, r) },
		},
	}
}

func restore(b Backend, w http.ResponseWriter, r *http.Request) {
	var spec config.VolumeSpec
	if err := json.Unmarshal([]byte(r.Header.Get(headerVolume)), &spec); err != nil {
		answer(w, nil, Errorf(http.StatusBadRequest, "read the volume's specification: %v", err))
		return
	}
	o := RestoreOptions{TakeOver: r.URL.Query().Get("take_over") == "true"}
	answer(w, struct{}{}, b.Restore(r.Context(), caller(r).Name, spec, o, r.Body))
}

// number parses a numeric query parameter. of describes the number in the error message.
func number(r *http.Request, name, of string) (uint64, error) {
	text := r.URL.Query().Get(name)
	n, err := strconv.ParseUint(text, 10, 64)
	if err != nil {
		return 0, Errorf(http.StatusBadRequest, "%s=%s: expected the number %s", name, text, of)
	}
	return n, nil
}
