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

// reportListenError records that the API or the pages cannot listen on an address yet. A nil err
// clears the problem.
func (p *process) reportListenError(component string, err error) {
	if errors.Is(err, syscall.EADDRNOTAVAIL) {
		err = errors.Join(err, errors.New(component+".listen must be an address of this machine"))
	}
	p.problems.set(component, err)
}

// listenRetryInterval is how often the node retries an address on which it could not listen.
const listenRetryInterval = 10 * time.Second

// retryFailedListeners reports the DNS addresses that could not be opened, and polls them in the
// background. When one becomes available, it triggers a reload so that the new process listens
// there too.
func (p *process) retryFailedListeners(ctx context.Context, failed []zone.FailedAddress) {
	if len(failed) == 0 {
		return
	}
	var errs []error
	for _, f := range failed {
		errs = append(errs, f.Err)
	}
	p.reportConfigProblem("dns", errors.Join(errs...))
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
				case p.handover.sighup <- syscall.SIGHUP:
				default: // a reload is already pending
				}
			}
		}
	})
}

// canListen reports whether address can be bound for both UDP and TCP.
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
