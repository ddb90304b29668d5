package keys

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io"
)

// The key generator sends each pair as one frame. A frame consists of the length of the rest (two
// bytes), the algorithm (one byte), the length of the payload (two bytes), the payload, and the
// compact private key.
const (
	frameHeaderSize  = 2
	pairHeaderSize   = 3
	maxPairFrameSize = 4096
)

// writePairFrame writes p as one frame, in a single call to Write.
func writePairFrame(w io.Writer, p *Pair) error {
	compact := p.CompactPrivateKey()
	defer clear(compact)
	length := pairHeaderSize + len(p.payload) + len(compact)
	if length > maxPairFrameSize-frameHeaderSize {
		return fmt.Errorf("pair of %d bytes exceeds the limit of %d", length, maxPairFrameSize-frameHeaderSize)
	}
	frame := make([]byte, 0, frameHeaderSize+length)
	defer func() { clear(frame[:cap(frame)]) }()
	frame = binary.BigEndian.AppendUint16(frame, uint16(length))
	frame = append(frame, byte(p.Algorithm()))
	frame = binary.BigEndian.AppendUint16(frame, uint16(len(p.payload)))
	frame = append(frame, p.payload...)
	frame = append(frame, compact...)
	_, err := w.Write(frame)
	return err
}

// readPairFrame reads a frame written by [writePairFrame] and checks that the private and public
// keys match. The sender has already run [Pair.SelfTest]. It returns [io.EOF] only at a frame
// boundary.
func readPairFrame(r io.Reader) (*Pair, error) {
	var header [frameHeaderSize]byte
	if _, err := io.ReadFull(r, header[:]); err != nil {
		return nil, err // callers test for io.EOF
	}
	length := int(binary.BigEndian.Uint16(header[:]))
	if length <= pairHeaderSize || length > maxPairFrameSize-frameHeaderSize {
		return nil, fmt.Errorf("invalid frame size %d, want %d to %d",
			length, pairHeaderSize+1, maxPairFrameSize-frameHeaderSize)
	}
	frame := make([]byte, length)
	defer clear(frame)
	if _, err := io.ReadFull(r, frame); err != nil {
		if errors.Is(err, io.EOF) {
			err = io.ErrUnexpectedEOF
		}
		return nil, err
	}
	algorithm := Algorithm(frame[0])
	size := int(binary.BigEndian.Uint16(frame[1:]))
	rest := frame[pairHeaderSize:]
	if size > len(rest) {
		return nil, fmt.Errorf("payload size %d exceeds frame size %d", size, length)
	}
	p, err := PairFromCompactKey(string(rest[:size]), rest[size:])
	if err != nil {
		return nil, err
	}
	if p.Algorithm() != algorithm {
		return nil, fmt.Errorf("pair has algorithm %s, but the frame header has %s", p.Algorithm(), algorithm)
	}
	return p, nil
}
