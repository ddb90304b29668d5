package testbed

import (
	"errors"
	"fmt"
	"net"
	"sync"
	"syscall"
)

// A portPool allocates ports to the clusters of a test run. The ports are below the kernel's
// ephemeral range, so an outgoing connection cannot take one between its allocation and its use.
//
// Other processes have pools too, such as a test that re-executes itself in a mount namespace, or a
// concurrent test run. A pool therefore claims each block of ports until its process exits. A claim
// is a listener on one more port, which the kernel frees however the process ends.
type portPool struct {
	mu                sync.Mutex // guards the fields below
	nextBlock         int
	blockReservations [numPortBlocks]net.Listener
}

// These constants define the port ranges of a [portPool]. Peer ports lie at a fixed offset above
// the DNS ports.
const (
	portPoolClaimBase = 11_900 // one port for each block
	portPoolDNSBase   = 12_000
	portPoolAPIBase   = 16_000
	portsPerBlock     = 20
	peerPortOffset    = 2000
	numPortBlocks     = peerPortOffset / portsPerBlock
)

var testPorts portPool

// AllocatePorts reserves a block of ports for one cluster outside a lab, and returns its first DNS
// port and its first API port. The peer ports and the page ports above them are free too.
func AllocatePorts() (dns, api int, err error) {
	p := &testPorts
	p.mu.Lock()
	defer p.mu.Unlock()
	for range numPortBlocks {
		block := p.nextBlock
		p.nextBlock = (p.nextBlock + 1) % numPortBlocks
		dns = portPoolDNSBase + block*portsPerBlock
		api = portPoolAPIBase + block*portsPerBlock
		if p.blockReservations[block] == nil {
			claim := fmt.Sprint("127.0.0.1:", portPoolClaimBase+block)
			if p.blockReservations[block], err = net.Listen("tcp", claim); err != nil {
				continue
			}
		}
		allFree := true
		for i := range portsPerBlock {
			allFree = allFree && isPortFree(dns+i) && isPortFree(api+i) && isPortFree(dns+peerPortOffset+i)
		}
		if allFree {
			return dns, api, nil
		}
	}
	return 0, 0, errors.New("no free ports found")
}

// isPortFree reports whether port can be bound for both TCP and UDP. It blocks forks meanwhile,
// because a child process would hold a copy of the socket until it calls exec.
func isPortFree(port int) bool {
	syscall.ForkLock.RLock()
	defer syscall.ForkLock.RUnlock()
	l, err := net.Listen("tcp", fmt.Sprintf(":%d", port))
	if err != nil {
		return false
	}
	l.Close()
	p, err := net.ListenPacket("udp", fmt.Sprintf(":%d", port))
	if err != nil {
		return false
	}
	p.Close()
	return true
}
