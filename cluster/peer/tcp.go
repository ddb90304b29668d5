package peer

import (
	"context"
	"net"
	"time"
)

// deadAfter is how long unacknowledged data may be under way before a connection
// counts as dead.
const tcpUserTimeout = 15 * time.Second

// address is a net.Addr of what peers dial.
type tcpAddr string

func (tcpAddr) Network() string  { return "tcp" }
func (a tcpAddr) String() string { return string(a) }

// Network is what the node link runs over: TCP, except in tests of virtual time.
type Network interface {
	Listen(ctx context.Context, address string) (net.Listener, error)
	Dial(ctx context.Context, address string) (net.Conn, error)
}

// tcp finds out soon when the other end is gone without a word.
type tcpNetwork struct{}

// Listen implements Network.
func (tcpNetwork) Listen(ctx context.Context, address string) (net.Listener, error) {
	config := net.ListenConfig{Control: setUserTimeout}
	return config.Listen(ctx, "tcp", address)
}

// Dial implements Network.
func (tcpNetwork) Dial(ctx context.Context, address string) (net.Conn, error) {
	dialer := net.Dialer{
		Control:         setUserTimeout,
		KeepAliveConfig: net.KeepAliveConfig{Enable: true, Idle: 5 * time.Second, Interval: 5 * time.Second, Count: 3},
	}
	return dialer.DialContext(ctx, "tcp", address)
}
