"""A mock name server."""

import contextlib
import socketserver
import time

import dns.flags
import dns.message
import dns.query
import dns.rcode
import dns.rrset
from hosts import IPV4, NAME_SERVER, serve

TTL = 1


class NameServer:
    """Answers from `records`. Tests change its attributes while it runs."""

    def __init__(self, address: str = f"{IPV4}{NAME_SERVER}", udp: bool = True) -> None:
        # By name, without the final dot: type and data of each record.
        self.records: dict[str, list[tuple[str, str]]] = {}
        self.unknown = dns.rcode.NXDOMAIN
        self.flags = dns.flags.AA | dns.flags.RA
        self.delay = 0.0
        self.is_silent = False
        self.asked: list[str] = []
        answer = self.answer

        class Datagram(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                query, socket = self.request
                if response := answer(dns.message.from_wire(query)):
                    socket.sendto(response.to_wire(want_shuffle=False), self.client_address)

        class Stream(socketserver.BaseRequestHandler):
            def handle(self) -> None:
                with contextlib.suppress(EOFError, ConnectionError):
                    while True:
                        if response := answer(dns.query.receive_tcp(self.request)[0]):
                            dns.query.send_tcp(self.request, response)

        serve(socketserver.ThreadingTCPServer, address, 53, Stream)
        if udp:
            serve(socketserver.ThreadingUDPServer, address, 53, Datagram)

    def publish(self, name: str, *addresses: str) -> None:
        self.records[name] = [("AAAA" if ":" in address else "A", address) for address in addresses]

    def answer(self, query: dns.message.Message) -> dns.message.Message | None:
        question = query.question[0]
        name = question.name.to_text(omit_final_dot=True).lower()
        self.asked.append(name)
        time.sleep(self.delay)
        if self.is_silent:
            return None
        response = dns.message.make_response(query)
        # Go takes a response with an additional record, as EDNS adds one, for an answer and never for a referral.
        response.use_edns(False)
        response.flags |= self.flags
        if name not in self.records:
            response.set_rcode(self.unknown)
        elif found := [data for kind, data in self.records[name] if kind == question.rdtype.name]:
            response.answer.append(dns.rrset.from_text(question.name, TTL, "IN", question.rdtype, *found))
        return response
