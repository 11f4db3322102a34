"""A trace function that stands in for a signal handler."""

import dis
import sys

_RETURNS = {dis.opmap[name] for name in ("RETURN_VALUE", "RETURN_CONST") if name in dis.opmap}
#: Python 3.14 runs no handler at this no-op, and may leave it outside its `try` block.
_NOT_TAKEN = dis.opmap.get("NOT_TAKEN")


class Signals:
    """Calls `handler` before the bytecode number `at` that the block runs outside the file `program`, or in that function."""

    def __init__(self, at, handler, program, only_in=None):
        self.at, self.handler, self.program, self.only_in, self.steps = at, handler, program, only_in, 0

    def _enter_frame(self, frame, _event, _argument):
        if frame.f_code.co_filename in (__file__, self.program) or frame.f_code.co_name == "__del__":
            return None
        if self.only_in and frame.f_code is not self.only_in.__code__:
            return None
        frame.f_trace = self._step  # without it, Python 3.14 ignores the next line
        frame.f_trace_opcodes = True
        return self._step

    def _step(self, frame, event, argument):
        if event == "exception" and argument[0] is GeneratorExit and frame.f_code.co_name == "<genexpr>":
            frame.f_trace = None  # Python runs no handler while it discards a generator expression
            return None
        opcode = frame.f_code.co_code[frame.f_lasti]
        # Once a call returns to the program, an interruption is one of the program itself.
        is_back = frame.f_back.f_code.co_filename in (__file__, self.program) and opcode in _RETURNS
        if event == "opcode" and not is_back and opcode != _NOT_TAKEN:
            self.steps += 1
            if self.steps == self.at:
                self.handler()
        return self._step

    def run(self, work):
        Signals.last, before = self, sys.gettrace()
        sys._getframe().f_trace_opcodes = True  # Python 3.12 needs this before `settrace`
        sys.settrace(self._enter_frame)
        try:
            work()
        finally:
            sys.settrace(before)
