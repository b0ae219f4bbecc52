-- The tables and functions that match deploy/examples/wholesale. psql runs this in the folder of the population.
-- A table's key comes first. The free space in a page lets an update leave the indexes alone.
create table warehouse (
  w_id int, w_name text, w_street_1 text, w_street_2 text, w_city text, w_state text, w_zip text, w_tax float8, w_ytd bigint
) with (fillfactor = 10);
create table district (
  d_w_id int, d_id int, d_name text, d_street_1 text, d_street_2 text, d_city text, d_state text, d_zip text, d_tax float8,
  d_ytd bigint, d_next_o_id int
) with (fillfactor = 10);
create table customer (
  c_w_id int, c_d_id int, c_id int, c_first text collate "C", c_middle text, c_last text collate "C", c_street_1 text,
  c_street_2 text, c_city text, c_state text, c_zip text, c_phone text, c_since bigint, c_credit text, c_credit_lim bigint,
  c_discount float8, c_balance bigint, c_ytd_payment bigint, c_payment_cnt int, c_delivery_cnt int, c_data text
) with (fillfactor = 80);
create table history (h_c_w_id int, h_c_d_id int, h_c_id int, h_w_id int, h_d_id int, h_date bigint, h_amount int, h_data text);
create table orders (
  o_w_id int, o_d_id int, o_id int, o_c_id int, o_entry_d bigint, o_carrier_id int, o_ol_cnt int, o_all_local int
) with (fillfactor = 80);
create table new_order (no_w_id int, no_d_id int, no_o_id int);
create table order_line (
  ol_w_id int, ol_d_id int, ol_o_id int, ol_number int, ol_i_id int, ol_supply_w_id int, ol_delivery_d bigint, ol_quantity int,
  ol_amount int, ol_dist_info text
) with (fillfactor = 80);
create table item (i_id int, i_im_id int, i_name text, i_price int, i_data text);
create table stock (
  s_w_id int, s_i_id int, s_quantity int, s_dist_01 text, s_dist_02 text, s_dist_03 text, s_dist_04 text, s_dist_05 text,
  s_dist_06 text, s_dist_07 text, s_dist_08 text, s_dist_09 text, s_dist_10 text, s_ytd int, s_order_cnt int, s_remote_cnt int,
  s_data text
) with (fillfactor = 80);

\copy warehouse from warehouse.csv (format csv, freeze)
\copy district from district.csv (format csv, freeze)
\copy customer from customer.csv (format csv, freeze)
\copy history from history.csv (format csv, freeze)
\copy orders from orders.csv (format csv, freeze)
\copy new_order from new_order.csv (format csv, freeze)
\copy order_line from order_line.csv (format csv, freeze)
\copy item from item.csv (format csv, freeze)
\copy stock from stock.csv (format csv, freeze)

alter table warehouse add primary key (w_id);
alter table district add primary key (d_w_id, d_id);
alter table customer add primary key (c_w_id, c_d_id, c_id);
alter table orders add primary key (o_w_id, o_d_id, o_id);
alter table new_order add primary key (no_w_id, no_d_id, no_o_id);
alter table order_line add primary key (ol_w_id, ol_d_id, ol_o_id, ol_number);
alter table item add primary key (i_id);
alter table stock add primary key (s_w_id, s_i_id);
create index on customer (c_w_id, c_d_id, c_last, c_first);
create index on orders (o_w_id, o_d_id, o_c_id, o_id);

create function now_ms() returns bigint language sql stable return (date_part('epoch', now()) * 1000)::bigint;

create function middle_namesake(w int, d int, surname text) returns int language plpgsql stable as $$
declare ids int[] := array(select c_id from customer where c_w_id = w and c_d_id = d and c_last = surname order by c_first);
begin
  return ids[(cardinality(ids) + 1) / 2];
end $$;

create type sold as (i_name text, i_price int, s_quantity int, brand_generic text, ol_amount int);

create function run_new_order(w int, d int, c int, items int[], suppliers int[], quantities int[]) returns record
language plpgsql as $$
declare o int; tax float8; buyer record; product record; shelf record; total int := 0; amounts int[]; infos text[]; lines sold[];
begin
  select c_last, c_credit, c_discount, w_tax into strict buyer
    from customer, warehouse where w_id = w and c_w_id = w and c_d_id = d and c_id = c;
  update district set d_next_o_id = d_next_o_id + 1 where d_w_id = w and d_id = d
    returning d_next_o_id - 1, d_tax into strict o, tax;
  for n in 1 .. cardinality(items) loop
    select i_name, i_price, i_data into product from item where i_id = items[n];
    if not found then raise exception 'no such item'; end if;
    update stock set s_quantity = s_quantity - quantities[n] + case when s_quantity - quantities[n] < 10 then 91 else 0 end,
        s_ytd = s_ytd + quantities[n], s_order_cnt = s_order_cnt + 1, s_remote_cnt = s_remote_cnt + (s_w_id <> w)::int
      where s_w_id = suppliers[n] and s_i_id = items[n]
      returning s_quantity, s_data, (array[
        s_dist_01, s_dist_02, s_dist_03, s_dist_04, s_dist_05, s_dist_06, s_dist_07, s_dist_08, s_dist_09, s_dist_10
      ])[d] as info into strict shelf;
    amounts[n] := quantities[n] * product.i_price;
    infos[n] := shelf.info;
    total := total + amounts[n];
    lines[n] := (product.i_name, product.i_price, shelf.s_quantity,
      case when product.i_data like '%ORIGINAL%' and shelf.s_data like '%ORIGINAL%' then 'B' else 'G' end, amounts[n])::sold;
  end loop;
  insert into order_line select w, d, o, n, items[n], suppliers[n], null, quantities[n], amounts[n], infos[n]
    from generate_subscripts(items, 1) n;
  insert into orders values (w, d, o, c, now_ms(), null, cardinality(items), (w = all(suppliers))::int);
  insert into new_order values (w, d, o);
  return (o, now_ms(), buyer, tax, round(total * (1 - buyer.c_discount) * (1 + buyer.w_tax + tax)), lines);
end $$;

-- Payments queue for the lock on their warehouse. They take it before the district's, so that they delay no order meanwhile.
create function run_payment(w int, d int, c_w int, c_d int, c int, surname text, amount int) returns record
language plpgsql as $$
declare house warehouse; area district; payer customer;
begin
  c := coalesce(c, middle_namesake(c_w, c_d, surname));
  update customer set c_balance = c_balance - amount, c_ytd_payment = c_ytd_payment + amount, c_payment_cnt = c_payment_cnt + 1,
      c_data = case c_credit when 'BC' then left(concat_ws(' ', c, c_d, c_w, d, w, amount, c_data), 500) else c_data end
    where c_w_id = c_w and c_d_id = c_d and c_id = c returning * into strict payer;
  update warehouse set w_ytd = w_ytd + amount where w_id = w returning * into strict house;
  update district set d_ytd = d_ytd + amount where d_w_id = w and d_id = d returning * into strict area;
  insert into history values (c_w, c_d, c, w, d, now_ms(), amount, house.w_name || '    ' || area.d_name);
  payer.c_data := case payer.c_credit when 'BC' then left(payer.c_data, 200) end;
  return (house, area, payer, now_ms());
end $$;

-- Without the lock, two deliveries could choose the same order, and charge its customer twice.
create function run_delivery(w int, carrier int) returns int[] language plpgsql as $$
declare o int; c int; delivered int[];
begin
  for d in 1 .. 10 loop
    select no_o_id into o from new_order where no_w_id = w and no_d_id = d order by no_o_id limit 1 for update skip locked;
    continue when not found;
    delete from new_order where no_w_id = w and no_d_id = d and no_o_id = o;
    update orders set o_carrier_id = carrier where o_w_id = w and o_d_id = d and o_id = o returning o_c_id into strict c;
    with lines as (
      update order_line set ol_delivery_d = now_ms() where ol_w_id = w and ol_d_id = d and ol_o_id = o returning ol_amount
    )
    update customer set c_balance = c_balance + (select sum(ol_amount) from lines), c_delivery_cnt = c_delivery_cnt + 1
      where c_w_id = w and c_d_id = d and c_id = c;
    delivered[d] := o;
  end loop;
  return delivered;
end $$;

create function run_order_status(w int, d int, c int, surname text) returns record language plpgsql stable as $$
declare buyer record; latest orders;
begin
  c := coalesce(c, middle_namesake(w, d, surname));
  select c_first, c_middle, c_last, c_balance into strict buyer from customer where c_w_id = w and c_d_id = d and c_id = c;
  select * into strict latest from orders where o_w_id = w and o_d_id = d and o_c_id = c order by o_id desc limit 1;
  return (buyer, latest, array(select order_line from order_line where ol_w_id = w and ol_d_id = d and ol_o_id = latest.o_id));
end $$;

-- For a join, the planner might scan the whole stock.
create function run_stock_level(w int, d int, threshold int) returns int language plpgsql stable as $$
declare next_id int := (select d_next_o_id from district where d_w_id = w and d_id = d);
begin
  return (select count(*) from stock where s_w_id = w and s_quantity < threshold and s_i_id = any(array(
    select ol_i_id from order_line where ol_w_id = w and ol_d_id = d and ol_o_id between next_id - 20 and next_id - 1)));
end $$;
