"""Live trials over two tap devices, which stand for the ports of a NIC and their driver.

Like a driver, tap runs XDP before it builds a socket buffer. veth builds the buffer first, and so hides what XDP saves.
The kernel receives a frame inside the write. So the sender's CPU does all receive work, and the sender can time it.
"""
