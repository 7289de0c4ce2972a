package gateway

// Wait says what the driver of a request must do before it tries again. Read and Propose return
// some of these reasons as errors. Package serving passes them on, and adds the others.
type Wait uint8

// The values of Wait.
const (
	Finished         Wait = iota // leave the request alone
	Proceed                      // nothing
	AwaitIdentities              // wait for PendingLookup
	AwaitDelegations             // wait for Conflict
	AwaitOpens                   // wait for OpensLogged
	AwaitSlots                   // call serving.Server.AcquireSlots
	AwaitRepair                  // fetch FaultyBlocks from another replica, and set RepairErr
	AwaitSource                  // wait for serving.SourcePause
	AwaitSuccessor               // start a transfer of leadership, or set Stranded if there is no successor
	AwaitRetry                   // wait for serving.RetryPause
	AwaitLog                     // wait for newer reports, and bring the gateway's budget up to date
	AwaitLease                   // wait until the phase is not Pausing (serving.Host.PhaseChanged)
	DriverWaits                  // the first value that a driver may use for waits of its own
)

// Error implements error.
func (w Wait) Error() string {
	// Exec and Command return AwaitLog too, to callers that may report it.
	if w == AwaitLog {
		return "gateway: the log has used its share of the disk"
	}
	return "gateway: the request must wait"
}
