package api

import "holdfast/internal/cluster/right"

var (
	// OpVolumes lists the volumes.
	OpVolumes = public[None, []Volume]("GET /v1/volumes", right.Read)
	// OpCreateVolume creates a volume.
	OpCreateVolume = public[VolumeRequest, Change]("POST /v1/volumes", right.Change)
	// OpVolume returns a volume.
	OpVolume = public[VolumeOptions, Volume]("GET /v1/volumes/{volume}", right.Read)
	// OpUpdateVolume replaces a volume's configuration.
	OpUpdateVolume = public[VolumeRequest, Change]("PUT /v1/volumes/{volume}", right.Change)
	// OpDeleteVolume deletes a volume and all its data.
	OpDeleteVolume = public[None, Change]("DELETE /v1/volumes/{volume}", right.Change)
	// OpMoveVolume moves a volume to another node, and waits until that node serves it.
	OpMoveVolume = public[MoveRequest, TransferResult]("POST /v1/volumes/{volume}/move", right.Change)
	// OpCheck compares the copies of a volume.
	OpCheck = public[None, CheckResult]("POST /v1/volumes/{volume}/check", right.Change)
	// OpRepair compares the copies of a volume and rebuilds the wrong ones.
	OpRepair = public[RepairRequest, Repair]("POST /v1/volumes/{volume}/repair", right.Change)
	// OpReplicate moves a volume from a failover group's storage to the nodes' own disks.
	OpReplicate = public[ReplicateRequest, ReplicateResult]("POST /v1/volumes/{volume}/replicate", right.Change, Once)
	// OpExplain explains why a volume is on its node.
	OpExplain = public[None, Explanation]("GET /v1/volumes/{volume}/explain", right.Read, Prompt)
	// OpLocks lists the locks, share reservations and delegations in a volume.
	OpLocks = public[None, []LockStatus]("GET /v1/volumes/{volume}/locks", right.Read, Costly, Prompt)
	// OpRelease drops a client, or all clients of a machine, along with all their state.
	OpRelease = public[ReleaseRequest, []ClientStatus]("POST /v1/volumes/{volume}/release", right.Change, Once)
	// OpSaveVolume streams a whole volume as one file.
	OpSaveVolume = public[SaveOptions, Stream]("GET /v1/volumes/{volume}/save", right.Data)
	// OpRestore creates a volume from a saved one in the body. The header Holdfast-Volume holds
	// its VolumeSpec.
	OpRestore = public[RestoreOptions, Change]("POST /v1/restore", right.Data, Upload)
)
