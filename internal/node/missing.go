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
func (s *process) late(part string, why error) {
	if errors.Is(why, syscall.EADDRNOTAVAIL) {
		why = errors.Join(why, errors.New(part+".listen must be an address of this machine"))
	}
	s.shortfalls.note(part, why)
}

// missingPoll is how often the node tries whether it could listen on an address that is missing.
const missingPoll = 10 * time.Second

// openMissing notes on which addresses the node does not answer DNS. When one of them can be opened, the node reloads, and the new
// process answers there too.
func (s *process) openMissing(ctx context.Context, missing []zone.FailedAddress) {
	if len(missing) == 0 {
		return
	}
	var whys []error
	for _, m := range missing {
		whys = append(whys, m.Err)
	}
	s.shortfall("dns", errors.Join(whys...))
	s.tasks.Go(func() {
		tick := time.NewTicker(missingPoll)
		defer tick.Stop()
		for {
			select {
			case <-tick.C:
			case <-ctx.Done():
				return
			}
			for _, m := range missing {
				if !isFree(ctx, m.Address) {
					continue
				}
				select {
				case s.next.hangup <- syscall.SIGHUP:
				default: // a reload begins anyway
				}
			}
		}
	})
}

// isFree says whether the node could answer DNS on an address.
func isFree(ctx context.Context, address netip.AddrPort) bool {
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
