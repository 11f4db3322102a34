package main

import (
	"net"
	"strings"
	"time"
)

// oneWay is half of the round trip between distant members.
const oneWay = 15 * time.Millisecond

type packet struct {
	data []byte
	due  time.Time
}

func runRelays() {
	for _, pair := range strings.Split(*relays, ",") {
		outer, inner, _ := strings.Cut(pair, ":")
		go relay(must(net.Listen("tcp", "127.0.0.1:"+outer)), "127.0.0.1:"+inner)
	}
	readyAndWait()
}

func relay(listener net.Listener, address string) {
	for {
		near := must(listener.Accept())
		far, err := net.Dial("tcp", address)
		if err != nil { // the member has not started yet
			near.Close()
			continue
		}
		go delay(near, far)
		go delay(far, near)
	}
}

func delay(from, to net.Conn) {
	packets := make(chan packet, 4096)
	go func() {
		defer close(packets)
		buffer := make([]byte, 64*1024)
		for {
			size, err := from.Read(buffer)
			if err != nil {
				return
			}
			packets <- packet{append([]byte{}, buffer[:size]...), time.Now().Add(oneWay)}
		}
	}()
	defer to.Close()
	for each := range packets {
		time.Sleep(time.Until(each.due))
		if _, err := to.Write(each.data); err != nil {
			from.Close()
		}
	}
}
