package node

import (
	"context"
	"errors"
	"net"
	"net/netip"
	"syscall"
	"time"

	"authd/zone"
)

// late notes that an address of the API or the pages cannot be listened on yet.
func (p *process) reportListenError(component string, err error) {
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		err = errors.Join(err, errors.New(component+".listen must be an address of this machine"))
	}
	p.problems.set(component, err)
}

// missingPoll is how often the node tries whether it could listen on an address that is missing.
const listenRetryInterval = 10 * time.Second

// openMissing notes on which addresses the node does not answer DNS. When one of them can be opened, the node reloads, and the new
// process answers there too.
func (p *process) retryFailedListeners(ctx context.Context, failed []zone.FailedAddress) {
	if len(failed) == 0 {
		return
	}
	var errs []error
	for _, f := range failed {
		errs = append(errs, f.Err)
	}
	p.reportProblem("dns", errors.Join(errs...))
	p.tasks.Go(func() {
		tick := time.NewTicker(listenRetryInterval)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			for _, f := range failed {
				if !canListen(ctx, f.Address) {
					continue
				}
				select {
				case p.handover.hangup <- syscall.SIGHUP:
				default: // a reload begins anyway
				}
			}
		}
	})
}

// isFree says whether the node could answer DNS on an address.
func canListen(ctx context.Context, address netip.AddrPort) bool {
	var config net.ListenConfig
	udp, err := config.ListenPacket(ctx, "udp", address.String())
	if err != nil {
		return false
	}
	defer udp.Close()
	tcp, err := config.Listen(ctx, "tcp", address.String())
	if err != nil {
		return false
	}
	return tcp.Close() == nil
}
