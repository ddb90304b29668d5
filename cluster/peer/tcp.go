package peer

import (
	"context"
	"net"
	"time"
)

// tcpUserTimeout is how long sent data may remain unacknowledged before the connection is
// considered dead.
const tcpUserTimeout = 15 * time.Second

// tcpAddr is a net.Addr for an advertised address.
type tcpAddr string

func (tcpAddr) Network() string  { return "tcp" }
func (a tcpAddr) String() string { return string(a) }

// A Network provides the connections that a [Transport] runs over. It is TCP except in tests that
// use virtual time.
type Network interface {
	Listen(ctx context.Context, address string) (net.Listener, error)
	Dial(ctx context.Context, address string) (net.Conn, error)
}

// tcpNetwork is a Network that quickly detects peers that vanish without closing the connection.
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
