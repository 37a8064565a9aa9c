"""The shop's objects. Goods move between them by messages, so no crash loses or doubles any.

The rows of the tables in tables.sql are written in the same commits as the objects, so they always agree.
"""

import uuid
from dataclasses import dataclass, field
from datetime import datetime, timedelta
from typing import Any

from leasehold import Kind, Rejected, Table, Turn

CART_LIFE = timedelta(minutes=30)
WAREHOUSE = "main"

# How many there are of each item.
Items = dict[str, int]


@dataclass
class Order:
    user: str = ""
    items: Items = field(default_factory=dict)
    shipped: bool = False


@dataclass
class Customer:
    email: str | None = None


@dataclass
class CustomerRow:
    email: str


@dataclass
class OrderRow:
    customer: str
    pieces: int
    shipped: bool


@dataclass
class Booking:
    item: str
    change: int
    customer: str | None
    booked_at: datetime


ledger = Table("stock_ledger", Booking)

customers = Kind("customer", initial=Customer)  # by user
stock = Kind("stock", initial=int, inserts=[ledger])  # by item
carts = Kind("cart", initial=Items)  # by user
orders = Kind("order", initial=Order)  # by id
# A warehouse's log has the ids of the orders to ship.
warehouses = Kind("warehouse", initial=lambda: None)
KINDS: list[Kind[Any]] = [customers, stock, carts, orders, warehouses]


@customers.table("customers", key="id")
def customer_row(user: str, customer: Customer) -> CustomerRow | None:
    return None if customer.email is None else CustomerRow(customer.email.lower())


@orders.table("orders", key="id")
def order_row(order_id: str, order: Order) -> OrderRow:
    return OrderRow(order.user, sum(order.items.values()), order.shipped)


@customers.method
def set_email(customer: Turn[Customer], email: str) -> None:
    """If another customer has that address, the table's unique index refuses the turn with `ConstraintViolated`."""
    customer.state.email = email


@stock.method
def restock(item: Turn[int], count: int) -> None:
    item.state += count
    item.insert(ledger, Booking(item.key, count, None, item.now()))


@stock.method
def take(item: Turn[int], user: str, count: int) -> None:
    if count > item.state:
        raise Rejected(f"only {item.state} left", code="OUT_OF_STOCK")
    item.state -= count
    item.insert(ledger, Booking(item.key, -count, user, item.now()))
    item.send(add, user, item.key, count)


@carts.method(creates=True)  # The goods have left the stock, so they begin a new cart if the old one is gone.
def add(cart: Turn[Items], item: str, count: int) -> None:
    cart.state[item] = cart.state.get(item, 0) + count
    cart.send(expire, cart.key, after=CART_LIFE, name="expire")  # replaces the earlier timer


@carts.method
def expire(cart: Turn[Items]) -> None:
    for item, count in cart.state.items():
        cart.send(restock, item, count)
    cart.delete()


@carts.method
def check_out(cart: Turn[Items]) -> str:
    """An `add` that is still on its way begins a new cart."""
    if not cart.state:
        raise Rejected("the cart is empty", code="EMPTY")
    order_id = uuid.uuid4().hex
    cart.send(place, order_id, Order(cart.key, cart.state))
    cart.delete()  # and with it the timer
    return order_id


@orders.method
def place(order: Turn[Order], placed: Order) -> None:
    order.state = placed
    order.send(enqueue, WAREHOUSE, order.key)


@orders.method
def mark_shipped(order: Turn[Order]) -> None:
    order.state.shipped = True


@warehouses.method
def enqueue(warehouse: Turn[None], order_id: str) -> None:
    warehouse.log("to-ship", str).append(order_id)


@warehouses.method
def finish(warehouse: Turn[None], number: int, order_id: str) -> None:
    warehouse.log("to-ship", str).delete(number)
    warehouse.send(mark_shipped, order_id)
